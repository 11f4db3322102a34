"""With auto_disarm_nospace, the NOSPACE alarm clears itself once there is enough space."""

import pytest

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.base.config import MemberConfig
from trimaran_server.upkeep import space_alarm

PUT, ALARM = "/etcdserverpb.KV/Put", "/etcdserverpb.Maintenance/Alarm"
QUOTA = 1000


def activation(member_id, alarm=pb.AlarmType.NOSPACE):
    return pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=alarm)


@pytest.mark.parametrize(("enabled", "used", "cleared"), [(True, 899, True), (True, 900, False), (False, 0, False)])
def test_alarm_clears_below_nine_tenths_of_the_quota(enabled, used, cleared):
    plain = PlainMember(MemberConfig(quota_bytes=QUOTA, auto_disarm_nospace=enabled, auto_compact_when_full=False))
    space_alarm.start(plain.member)
    plain.member.measured(QUOTA, QUOTA)
    assert plain.fails(PUT, pb.PutRequest(key=b"k"))[1] == errors.NoSpace.text
    plain.run(3)
    assert plain.machine.alarms.no_space
    plain.member.measured(QUOTA, used)
    plain.run(3)
    assert plain.machine.alarms.no_space is not cleared


def test_member_clears_its_own_alarm_and_the_leader_those_of_former_and_stopped_members():
    cluster = PlainCluster(config=MemberConfig(quota_bytes=QUOTA, auto_disarm_nospace=True))
    leader, (full, freed) = cluster.leader, cluster.followers
    for request in (activation(full.id), activation(freed.id), activation(7), activation(7, pb.AlarmType.CORRUPT)):
        cluster.call(leader, ALARM, request)
    full.member.measured(QUOTA, QUOTA)
    for peer in cluster.alive:
        space_alarm.start(peer.member)
    cluster.run(3)
    assert leader.member.machine.alarms.active() == [(pb.AlarmType.NOSPACE, full.id), (pb.AlarmType.CORRUPT, 7)]
    cluster.stop(full)
    cluster.run(3)
    assert leader.member.machine.alarms.active() == [(pb.AlarmType.CORRUPT, 7)]
