"""Notices when a member has a leader but its writes do not commit, as when a database waits for its standby.

Reads may still succeed then, so no read shows it. If none of the waiting proposals is applied for an election timeout,
the monitor proposes entries without effect. They distinguish a lost proposal from an outage, and show when the outage is
over, even if a load balancer has sent all clients elsewhere. A member without writes proposes nothing; a shared
log is then probed by its order (trimaran_shared_log).
Time is counted in ticks, so a pause of the process does not count.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from trimaran.state.entry import Kind

if TYPE_CHECKING:
    from trimaran.member.member import Member

#: Election timeouts without an applied proposal after which writes count as stalled.
STALLED_ELECTIONS: Final = 3
#: The kind and body of an entry that has no effect at any cluster version.
NOTHING: Final = (Kind.LEASE_CHECKPOINT, b"")


def propose_nothing(member: Member) -> None:
    member.propose(*NOTHING, lambda _: None)


class WriteMonitor:
    """`problem` is "" while writes commit. `on_change` is called with each new value."""

    def __init__(self, member: Member, on_change: Callable[[str], None]) -> None:
        self.problem = ""
        self._member = member
        self._on_change = on_change
        self._applied = member.proposals.applied
        self._waited_ticks = 0

    def start(self) -> None:
        """Check at every tick, as long as the member runs."""
        self._member.timers.call_after(0.0, self._check)

    def _check(self) -> None:
        member = self._member
        if member.stopped is not None:
            return
        if member.proposals.applied != self._applied:
            self._applied, self._waited_ticks = member.proposals.applied, 0
            self._report("")
        elif member.has_leader and not member.applier.is_paused and (self._waited_ticks or member.proposals.pending):
            self._wait()
        self.start()

    def _wait(self) -> None:
        member = self._member
        self._waited_ticks += 1
        elections, ticks = divmod(self._waited_ticks, member.config.election_ticks)
        if not ticks:
            propose_nothing(member)
        if elections >= STALLED_ELECTIONS:
            self._report(f"no write has committed for {STALLED_ELECTIONS * member.config.election_s:g} s")

    def _report(self, problem: str) -> None:
        if problem != self.problem:
            self.problem = problem
            self._on_change(problem)
