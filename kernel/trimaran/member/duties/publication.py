"""Publishes a member's name and client URLs to its cluster."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from trimaran.api.errors import ApiError, Timeout
from trimaran.member.base.condition import Use
from trimaran.member.member import Member
from trimaran.state.machine import ApplyResult
from trimaran.state.membership import MemberInfo


class Publication:
    """Proposes the member's name and client URLs until the cluster has them.

    `done` is called once they are applied here, `failed` with each error before the next attempt. A node serves
    only after that, and so never below the floor of cluster versions.
    """

    def __init__(
        self, member: Member, info: MemberInfo, done: Callable[[], None], failed: Callable[[ApiError], None]
    ) -> None:
        self._member = member
        self._kind = member.replication.publish_kind
        self._body = info.message().SerializeToString()
        self._done = done
        self._failed = failed
        self._is_done = False

    def propose(self) -> None:
        """Call this again after a snapshot is installed: if it contains the entry, no outcome is ever reported."""
        member = self._member
        if self._is_done:
            return
        if member.machine.version.is_below_floor:
            self._wait_for_floor(member.deadline())
        else:
            member.propose(self._kind, self._body, self._ended)

    def _wait_for_floor(self, deadline: float) -> None:
        """Wait for a leader to raise the cluster's version. Without a leader, this times out as a proposal would.

        If there is one that does not raise it, VersionKeeper warns.
        """
        member = self._member
        if member.stopped is not None:
            return
        if not member.machine.version.is_below_floor:
            self.propose()
        elif member.timers.now >= deadline and not member.has_leader:
            self._ended(ApplyResult(member.store.revision, b"", Timeout()))
        else:
            member.timers.call_after(0.0, partial(self._wait_for_floor, deadline))

    def again(self) -> None:
        """The cluster has forgotten the member."""
        if self._is_done:
            self._is_done = False
            self.propose()

    def _ended(self, outcome: ApplyResult) -> None:
        member = self._member
        if self._is_done:
            return
        if outcome.error is None:
            self._is_done = True
            self._done()
        elif member.stopped is None:
            if member.allows(Use.OWN_WRITE):
                self._failed(outcome.error)
            member.timers.call_after(member.config.heartbeat_s, self.propose)
