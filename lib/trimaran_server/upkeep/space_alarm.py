"""Clears the NOSPACE alarm once there is enough space again, unless the member is set to leave it.

Each member decides about its own alarm, because stores differ in size. The leader also decides about those of members
that have left the cluster or are down, so that a minority cannot block writes. If one returns full, the next write
through it raises its alarm again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from trimaran.api.messages import AlarmRequest, AlarmType
from trimaran.member.base.steps import Steps, run
from trimaran.member.waits import later, proposal
from trimaran.state.entry import Kind

if TYPE_CHECKING:
    from trimaran.member.member import Member

#: The alarm is cleared below this share of the quota, so that the next few writes do not raise it again.
CLEARED_BELOW: Final = 0.9
_INTERVAL_S: Final = 1.0


def start(member: Member) -> None:
    if is_automatic(member):
        run(_watch(member))


def is_automatic(member: Member) -> bool:
    """Whether the alarm is disarmed automatically.

    By default, a member leaves an alarm that a client has raised through it, until it restarts.
    """
    config = member.config
    is_kept = config.keeps_alarm or member.machine.alarms.is_manual
    makes_space = config.is_embedded or config.compacts_when_full
    return config.auto_disarm_nospace or (makes_space and not is_kept)


def _watch(member: Member) -> Steps:
    while member.stopped is None:
        yield later(member, _INTERVAL_S)
        for _, owner in member.machine.alarms.active(AlarmType.NOSPACE):
            if is_automatic(member) and _is_responsible(member, owner) and has_space(member):
                yield from clear(member, owner)  # after an error, the next round tries again


def clear(member: Member, owner: int) -> Steps:
    """Disarm the NOSPACE alarm of `owner`. Returns an ApiError, or None."""
    request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=owner, alarm=AlarmType.NOSPACE)
    outcome = yield proposal(member, Kind.ALARM, request.SerializeToString())
    if outcome.error is None:
        member.host.warn("no_space_cleared", alarm_of=f"{owner:x}", used_bytes=member.used_bytes)
    return outcome.error


def has_space(member: Member) -> bool:
    quota = member.config.quota_bytes
    return quota <= 0 or member.used_bytes < CLEARED_BELOW * quota


def is_absent(member: Member, owner: int) -> bool:
    """Whether another member cannot clear its own alarm, because it is down or has left."""
    return owner != member.id and not (owner in member.machine.members and member.is_reachable(owner))


def _is_responsible(member: Member, owner: int) -> bool:
    return owner == member.id or (member.is_leader and is_absent(member, owner))
