"""Clears the NOSPACE alarm once there is enough space again, if the configuration asks for that.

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
    if member.config.auto_disarm_nospace:
        run(_watch(member))


def _watch(member: Member) -> Steps:
    while member.stopped is None:
        yield later(member, _INTERVAL_S)
        for alarm, owner in member.machine.alarms.active(AlarmType.NOSPACE):
            if _may_clear(member, owner):
                request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=owner, alarm=alarm)
                outcome = yield proposal(member, Kind.ALARM, request.SerializeToString())
                if outcome.error is None:  # otherwise the next round tries again
                    member.host.warn("no_space_cleared", alarm_of=f"{owner:x}", used_bytes=member.used_bytes)


def _may_clear(member: Member, owner: int) -> bool:
    quota = member.config.quota_bytes
    is_down = member.order.consensus is not None and owner not in member.linked_since
    responsible = owner == member.id or (member.is_leader and (is_down or owner not in member.machine.members))
    return responsible and (quota <= 0 or member.used_bytes < CLEARED_BELOW * quota)
