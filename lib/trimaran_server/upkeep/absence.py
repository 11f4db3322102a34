"""Names the members that this one cannot reach: while it waits for its first leader, and later if they stay down."""

from __future__ import annotations

from typing import Final

from trimaran.hooks.log import Logger
from trimaran.member.base.steps import Steps, run
from trimaran.member.member import Member
from trimaran.member.waits import later
from trimaran.state.membership import MemberInfo

#: Members that are started together find each other within the first time, and a restart takes less than the second.
WAITING_S = 5.0
DOWN_S = 30.0
_INTERVAL_S: Final = 1.0
_DOWN_ADVICE: Final = "start or replace it before you restart another member, or the cluster may lose its majority"


def start(member: Member, log: Logger) -> None:
    if member.order.consensus is not None:
        run(_report_waiting(member, log))
        run(_report_down(member, log))


def _unlinked(member: Member) -> list[MemberInfo]:
    return [
        each for each in member.machine.members.all() if each.id != member.id and each.id not in member.linked_since
    ]


def _name(info: MemberInfo) -> str:
    return info.name or ",".join(info.peer_urls)


def _report_waiting(member: Member, log: Logger) -> Steps:
    began, reported = member.timers.now, ""
    while member.stopped is None and not member.has_leader:
        missing = ", ".join(_name(each) for each in _unlinked(member) if not each.is_learner)
        if missing not in ("", reported) and member.timers.now - began >= WAITING_S:
            reported = missing
            log.warning("waiting_for_members", missing=missing, next_step="start them: this member needs a majority")
        yield later(member, _INTERVAL_S)
    if reported and member.stopped is None:
        log.info("members_reached")


def _report_down(member: Member, log: Logger) -> Steps:
    """Log members that stay down, and their return. Counts rounds, not seconds, to ignore pauses of this process."""
    rounds: dict[int, int] = {}
    rounds_max = round(DOWN_S / max(_INTERVAL_S, member.config.heartbeat_s)) or 1
    while member.stopped is None:
        yield later(member, _INTERVAL_S)
        down = {each.id: each for each in _unlinked(member)}
        for peer in sorted(rounds.keys() - down.keys()):
            if rounds.pop(peer) >= rounds_max:
                log.info("member_up" if peer in member.machine.members else "member_gone", peer=f"{peer:x}")
        for peer, info in down.items():
            rounds[peer] = rounds.get(peer, 0) + 1
            if rounds[peer] == rounds_max and member.stopped is None:
                log.warning("member_down", name=_name(info), peer=f"{peer:x}", next_step=_DOWN_ADVICE)
