"""Records a member's incarnation in the replicated membership. runtime/storage/identity.py explains what it is for."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from trimaran.api import messages as pb
from trimaran.state.entry import Kind

if TYPE_CHECKING:
    from trimaran.member.member import Member
    from trimaran.state.machine import ApplyResult


def record_incarnation(member: Member, incarnation: int, recorded: Callable[[], None]) -> None:
    """Propose it whenever the membership lacks it. Runs as long as the member.

    Calls `recorded` when such an entry has been applied.
    """
    body = pb.Member(ID=member.id, incarnation=incarnation).SerializeToString()

    def check() -> None:
        own = member.machine.members.get(member.id)
        if own is not None and not own.incarnation:
            member.propose(Kind.INCARNATION, body, ended)
        else:
            check_at_next_tick()

    def ended(outcome: ApplyResult) -> None:
        if outcome.error is None:
            recorded()
        check_at_next_tick()

    def check_at_next_tick() -> None:
        if member.stopped is None:
            member.timers.call_after(0.0, check)

    check()
