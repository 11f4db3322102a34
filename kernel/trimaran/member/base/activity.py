"""Tracks the member's time and notifies its listeners. Services plugins see this through hooks/activity.py.

Times are those of the host's stopwatch, so no decision about the state depends on them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import inf
from typing import Any, Final, NamedTuple

#: Shorter spans are not remembered.
SPAN_MIN_S: Final = 0.001
_SPANS_MAX: Final = 1024
#: What holds up the member if a short write runs on its thread.
LOG_WRITE: Final = "a write to the log"


class Waits(NamedTuple):
    """The time that a call spent in each stage, in seconds. With the call's `work_s` and `plugin_s`, they add up to its duration.

    `quorum_s` is the wait for other members, or for the shared log. `other_s` is mostly the work for other requests.
    `plugin` is the authorizer or admission check that took longest meanwhile, or "observers".
    """

    quorum_s: float
    disk_s: float
    other_s: float
    plugin: str


class OpenWatch(NamedTuple):
    """`serial` is unique in its member. `lag` is in revisions. `is_blocked`: the client does not read its stream."""

    serial: int
    address: str
    user: str
    watch_id: int
    key: bytes
    range_end: bytes
    lag: int
    is_blocked: bool
    events: int
    sent_bytes: int


class Listener:
    """A plugin's functions. Their exceptions must not interrupt the member's turn, so `failed` is called instead."""

    def __init__(
        self,
        call_ended: Callable[[Any], None],
        longer_than_s: float,
        watch_ended: Callable[[OpenWatch], None] | None,
        failed: Callable[[], None],
    ) -> None:
        self.call_ended = call_ended
        self.longer_than_s = longer_than_s
        self.watch_ended = watch_ended
        self._failed = failed

    def tell(self, function: Callable[[Any], None], ended: object) -> None:
        try:
            function(ended)
        except Exception:  # noqa: BLE001, RUF100
            self._failed()


class RecentSpans:
    """The latest periods of one kind of activity, ordered by end time."""

    def __init__(self) -> None:
        self._spans: deque[tuple[float, float, str]] = deque(maxlen=_SPANS_MAX)

    def add(self, began: float, ended: float, name: str) -> None:
        if ended - began >= SPAN_MIN_S:
            self._spans.append((began, ended, name))

    def overlaps(self, began: float, ended: float) -> list[tuple[float, str]]:
        """The seconds that each span shares with this period, and its name; longest first."""
        found = [(min(last, ended) - max(first, began), name) for first, last, name in self._spans if last > began]
        return sorted([each for each in found if each[0] > 0], reverse=True)


class PluginTime:
    def __init__(self) -> None:
        self.calls = 0
        self.seconds = 0.0


class MemberActivity:
    """Attributes:
    longer_than_s: the shortest duration of a call that a listener wants.
    streams: the calls of open Watch and LeaseKeepAlive streams, each with its service.
    """

    def __init__(self, stopwatch: Callable[[], float]) -> None:
        self.stopwatch = stopwatch
        self.listeners: list[Listener] = []
        self.longer_than_s = inf
        self.streams: dict[Any, Any] = {}
        self.watch_serial = 0
        self.work = RecentSpans()
        self.log_writes = RecentSpans()
        self.plugin_calls = RecentSpans()
        self.plugin_times: dict[str, PluginTime] = {}
        self._longest: object = None
        self._longest_s = 0.0

    def set_listeners(self, listeners: list[Listener]) -> None:
        """The list is replaced, so a listener may be removed while it is being called."""
        self.listeners = listeners
        self.longer_than_s = min([each.longer_than_s for each in listeners], default=inf)

    def ran(self, what: object, began: float, ended: float) -> None:
        """The member's thread was busy with a call, or with what a string describes."""
        if ended - began >= SPAN_MIN_S:
            self.work.add(began, ended, "")
            self.held_up_by(what, ended - began)

    def held_up_by(self, what: object, seconds: float) -> None:
        if seconds > self._longest_s:
            self._longest, self._longest_s = what, seconds

    def caused_by(self, call: object, seconds: float) -> None:
        """A part of the work that was just reported was for this call."""
        if seconds >= SPAN_MIN_S and 2 * seconds > self._longest_s:
            self._longest = call

    def take_longest(self) -> tuple[object, float]:
        """The longest uninterrupted work since the last call, and its seconds; None if all was short."""
        longest = self._longest, self._longest_s
        self._longest, self._longest_s = None, 0.0
        return longest

    def plugin_called(self, name: str, began: float, is_inline: bool) -> None:
        ended = self.stopwatch()
        total = self.plugin_times.get(name)
        if total is None:
            total = self.plugin_times[name] = PluginTime()
        total.calls += 1
        total.seconds += ended - began
        if ended - began >= SPAN_MIN_S:
            self.plugin_calls.add(began, ended, name)
            if is_inline:
                self.ran(f"the plugin {name}", began, ended)


class CallTimer:
    """Times one call, starting in the working state. `subject` is passed to `MemberActivity.ran`."""

    def __init__(self, activity: MemberActivity) -> None:
        self._activity = activity
        self.began = self._paused_at = self._resumed_at = activity.stopwatch()
        self._is_working = True
        self.work_s = self.plugin_s = 0.0
        #: The wait for the cluster; the part of `work_s` within it; and an earlier such wait, during authorization.
        self._wait_began = self._wait_ended = self.began
        self.apply_s = self.catch_up_s = 0.0
        #: The time for which observers held the response.
        self.held_s = 0.0
        self._is_waiting = self._is_catching_up = self._is_held = False
        self._catch_up_began = self.began
        self._is_reading = False
        self._read_s = 0.0

    def resume(self) -> bool:
        """False if it is already working, in which case the caller must not pause it."""
        if self._is_working:
            return False
        self._is_working, self._resumed_at = True, self._activity.stopwatch()
        if self._is_reading:
            self._is_reading = False
            self._read_s += self._resumed_at - self._paused_at
        return True

    def wait_for_values(self) -> None:
        """The next pause is a wait for the disk."""
        self._is_reading = True

    def pause(self, subject: object) -> None:
        if self._is_working:
            self._is_working, self._paused_at = False, self._activity.stopwatch()
            self.work_s += self._paused_at - self._resumed_at
            self._activity.ran(subject, self._resumed_at, self._paused_at)
            if self._is_waiting:
                self._wait_began = self._paused_at

    def catch_up(self) -> None:
        self._is_catching_up, self._catch_up_began = True, self._activity.stopwatch()

    def caught_up(self) -> None:
        if self._is_catching_up:
            self._is_catching_up = False
            self.catch_up_s += self._activity.stopwatch() - self._catch_up_began

    def plugins_done(self) -> None:
        """Attribute all time so far to authorizers and admission checks."""
        self._resumed_at = self._activity.stopwatch()
        self.work_s, self.plugin_s = 0.0, self._resumed_at - self.began - self.catch_up_s

    def wait_for_cluster(self) -> None:
        """The wait begins with the next pause."""
        self._is_waiting = True

    def cluster_responded(self) -> None:
        """Call this after `resume`."""
        if self._is_waiting:
            self._is_waiting, self._wait_ended = False, self._resumed_at

    def hold(self, subject: object) -> None:
        """The response is ready, and waits for observers until `stop`."""
        self._settle(subject)
        self._is_held = True

    def stop(self, subject: object) -> float:
        """Returns the call's duration."""
        paused_at = self._paused_at
        self._settle(subject)
        if self._is_held:
            self.held_s = self._paused_at - paused_at
        self.work_s += self.apply_s
        return self._paused_at - self.began

    def _settle(self, subject: object) -> None:
        """End the current work or wait."""
        is_waiting, self._is_waiting = self._is_waiting, False
        if self._is_working:
            self.pause(subject)
        else:
            self._paused_at = self._activity.stopwatch()
            if is_waiting:
                self._wait_ended = self._paused_at

    def waits(self, duration_s: float) -> Waits:
        """An estimate from the spans that overlap. A write waits for two log writes at most: the running one, and its own."""
        activity, began, ended = self._activity, self._wait_began, self._wait_ended
        busy_s = max(self.apply_s, sum([seconds for seconds, _ in activity.work.overlaps(began, ended)]))
        waited_s = max(ended - began - busy_s, 0.0)
        disk_s = min(waited_s, sum([seconds for seconds, _ in activity.log_writes.overlaps(began, ended)[:2]]))
        quorum_s = waited_s - disk_s + self.catch_up_s
        disk_s += self._read_s
        other_s = max(duration_s - self.work_s - self.plugin_s - self.held_s - disk_s - quorum_s, 0.0)
        plugins = activity.plugin_calls.overlaps(self.began, self.began + self.catch_up_s + self.plugin_s)
        slowest = "observers" if self.held_s > self.plugin_s else plugins[0][1] if plugins and self.plugin_s else ""
        return Waits(quorum_s, disk_s, other_s, slowest)
