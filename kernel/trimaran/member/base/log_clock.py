"""The clock of a shared log, which gives all its members one time even if their system clocks differ."""

from __future__ import annotations

from collections.abc import Callable
from math import floor

from trimaran.member.base.steps import Resume
from trimaran.state.deadline import Deadline

#: Calls the log, and passes its time to the callback; None if the call has failed.
Ask = Callable[[Callable[[float | None], None]], None]


class LogClock:
    """Follows the log's clock with the boot clock. Both kinds of error only make a lease last longer.

    Attributes:
        started: the member's start by its time of day and by the log's clock. It is never too late.
        corrected_s: how far `refresh` has moved this clock forward in all.
    """

    def __init__(self, boot_time: Callable[[], float], asked_at: float, unix_s: float, log_s: float, ask: Ask) -> None:
        """The log was asked at the boot time `asked_at` and the time of day `unix_s`, and has answered `log_s`."""
        self.started = Deadline(floor(unix_s * 1000), floor(log_s * 1000))
        self._boot_time = boot_time
        self._ask = ask
        self._offset_s = log_s - asked_at
        self.corrected_s = 0.0

    def now(self) -> float:
        """The log's time, or a later one."""
        return self._boot_time() + self._offset_s + self.corrected_s

    def refresh(self, resume: Resume) -> None:
        """Read the log's clock again: the boot clock drifts, and stands still while a virtual machine is paused."""
        asked_at = self._boot_time()

        def answered(log_s: float | None) -> None:
            if log_s is not None:
                self.corrected_s = max(self.corrected_s, log_s - asked_at - self._offset_s)
            resume(None)

        self._ask(answered)
