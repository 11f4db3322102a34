"""Saves a snapshot once a downgrade has lowered the cluster version.

A member of the older release starts from the log's snapshot, and cannot read a newer one or the newer entries after it.
No member knows what the others have saved, so each saves its own, and reports its own version as stored until then.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from trimaran.member.member import Member
from trimaran.state.cluster_version import ClusterVersion

#: The delay after a failed snapshot, in seconds.
RETRY_S = 5.0


class DowngradeSnapshot:
    """Replaces the log's snapshot on downgrade. `save` saves the current or a later state, and reports the result."""

    def __init__(self, member: Member, save: Callable[[Callable[[Exception | None], None]], None]) -> None:
        self._member = member
        self._save = save
        #: Set during a downgrade. A reloaded state has another object, and its log may have lost the snapshot.
        self._lowered: ClusterVersion | None = None
        self._round = self._saved_round = 0
        self._due_at = inf
        member.is_log_newer = self._is_needed

    def start(self) -> None:
        self._member.timers.call_after(0.0, self._check)  # at each tick

    def _is_needed(self) -> bool:
        version = self._member.machine.version
        lowered = version if version.target == version.current < version.own else None
        if lowered is not self._lowered:
            self._lowered, self._due_at = lowered, -inf
            self._round += 1
        return lowered is not None and self._saved_round != self._round

    def _check(self) -> None:
        if self._member.stopped is not None:
            return
        if self._is_needed() and self._member.timers.now >= self._due_at:
            self._due_at = inf
            self._save(partial(self._saved, self._round))
        self.start()

    def _saved(self, began_in: int, error: Exception | None) -> None:
        if began_in != self._round:
            return
        if error is None:
            self._saved_round = began_in
        else:
            self._due_at = self._member.timers.now + RETRY_S
