"""Warnings for operators about a slow disk, network or processor, with measured values.

Only measures. Each kind of warning is logged at most once per QUIET_S, with the number of occurrences since the last
one.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from trimaran.hooks.log import Logger
from trimaran.member.base.activity import LOG_WRITE

#: Minimum time between two warnings of one kind.
QUIET_S: Final = 10.0
_DISK_ADVICE: Final = "put the log on a dedicated disk"


@dataclass(slots=True)
class _Warnings:
    """The warnings of one kind: when one was last logged, and what has happened since."""

    at: float = float("-inf")
    count: int = 0
    worst_s: float = 0.0


class Slowness:
    """Warns of slow disks, peers and ticks. Limits follow the timers: half an election timeout can unseat a leader.

    Attributes:
        round_trips: seconds between the last acknowledged heartbeat and its response, by member. Only on the leader.
        describe: what a warning says about the longest work. The server knows more about a client's call.
    """

    def __init__(self, log: Logger, heartbeat_s: float, election_s: float) -> None:
        self._log = log
        self.describe: Callable[[object], dict[str, object]] = lambda work: {"ran": work}
        self._write_max_s = election_s / 2
        self._trip_max_s = election_s / 2
        self._late_max_s = heartbeat_s
        self._beats: dict[int, float] = {}
        self._warnings: dict[str, _Warnings] = {}
        self._now = 0.0
        self.round_trips: dict[int, float] = {}

    def written(self, seconds: float, entries: int, now: float) -> None:
        """A log write is durable."""
        self._now = now
        if seconds > self._write_max_s:
            self._warn("slow_disk", seconds, self._write_max_s, entries=entries, next_step=_DISK_ADVICE)

    def beat(self, peer: int, now: float) -> None:
        """A heartbeat is being sent. If an earlier one has no response yet, its time is kept."""
        self._now = now
        self._beats.setdefault(peer, now)

    def answered(self, peer: int, now: float) -> None:
        self._now = now
        sent = self._beats.pop(peer, None)
        if sent is None:
            return
        self.round_trips[peer] = now - sent
        if now - sent > self._trip_max_s:
            self._warn(
                "slow_network", now - sent, self._trip_max_s, peer=f"{peer:x}", next_step="raise --election-timeout"
            )

    def ticked(self, late_s: float, now: float, longest: object = None, longest_s: float = 0.0) -> bool:
        """Record how late a tick was, and the longest work since the last one. Returns whether that is too late."""
        self._now = now
        too_late = late_s > self._late_max_s
        if too_late:
            advice = "find the busiest clients with `trimaran top`"
            if 4 * longest_s < late_s:
                advice += ", or give the process more CPU time"
            elif longest == LOG_WRITE:
                advice = _DISK_ADVICE
            work = {} if longest is None else self.describe(longest) | {"ran_seconds": round(longest_s, 3)}
            self._warn("slow_turn", late_s, self._late_max_s, **work, next_step=advice)
        return too_late

    def forget(self, peer: int) -> None:
        """The peer is unreachable: its missing responses do not count as a slow network."""
        self._beats.pop(peer, None)
        self.round_trips.pop(peer, None)

    def forget_all(self) -> None:
        """Drop all heartbeat timings: this member no longer leads, so it gets no more responses."""
        self._beats.clear()
        self.round_trips.clear()

    def _warn(self, kind: str, seconds: float, limit_s: float, **shown: object) -> None:
        warnings = self._warnings.setdefault(kind, _Warnings())
        warnings.count += 1
        warnings.worst_s = max(warnings.worst_s, seconds)
        if self._now - warnings.at < QUIET_S:
            return
        self._log.warning(
            kind,
            seconds=round(seconds, 3),
            limit=limit_s,
            worst=round(warnings.worst_s, 3),
            times=warnings.count,
            **shown,
        )
        self._warnings[kind] = _Warnings(self._now)
