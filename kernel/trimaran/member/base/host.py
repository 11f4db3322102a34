"""What a member needs from the program that runs it: the runtime, the simulator, or a test."""

from __future__ import annotations

from typing import Protocol

from trimaran.member.base.log_clock import LogClock
from trimaran.member.base.timers import Timers
from trimaran.order import Role


class MemberHost(Protocol):
    #: Identifies the clock of `boot_time`: at most BOOT_ID_MAX, and 0 if unknown.
    boot_id: int
    #: None unless the member has a shared log that tells the time.
    log_clock: LogClock | None

    def wake(self) -> None:
        """Run a turn soon."""
        ...

    def now(self) -> float:
        """The current monotonic time. `Member.timers.now` is that of the last tick, which is long ago after a pause."""
        ...

    def boot_time(self) -> float:
        """Seconds since the machine was started, including those in which it slept. Callable from any thread."""
        ...

    def unix_time(self) -> float:
        """The time of day, for the deadlines of leases."""
        ...

    def stopwatch(self) -> float:
        """Seconds of any clock, to measure durations only: no decision depends on it. Callable from any thread."""
        ...

    def unix_time_s(self) -> int:
        """The time of day, used for the times of revisions and to make ids unique, never to order events."""
        ...

    def role_changed(self, role: Role, leader: int, term: int) -> None:
        """Called for every change of role or leader."""
        ...

    def warn(self, event: str, **values: object) -> None:
        """Log a warning."""
        ...


class ManualHost:
    """The host of a member that its owner drives by hand: time advances only with ticks, and events are dropped."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self.boot_id = 0
        self.log_clock: LogClock | None = None

    def now(self) -> float:
        return self._timers.now

    def boot_time(self) -> float:
        return self.now()

    def unix_time(self) -> float:
        return self.now()

    def stopwatch(self) -> float:
        return 0.0

    def unix_time_s(self) -> int:
        return int(self._timers.now)

    def wake(self) -> None: ...
    def role_changed(self, role: Role, leader: int, term: int) -> None: ...
    def warn(self, event: str, **values: object) -> None: ...
