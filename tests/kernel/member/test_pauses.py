"""What begins after a pause of the process, and before the member's next tick, has its full time."""

from __future__ import annotations

from typing import Any

import pytest

from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api.messages import LeaseGrantRequest, LeaseTimeToLiveRequest, MoveLeaderRequest, PutRequest, RangeRequest

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"


@pytest.mark.parametrize(
    ("path", "message"),
    [(PUT, PutRequest(key=b"k")), (RANGE, RangeRequest(key=b"k")), (TIME_TO_LIVE, LeaseTimeToLiveRequest(ID=1))],
    ids=["write", "read", "call to the leader"],
)
def test_a_request_after_a_pause_does_not_time_out(path: str, message: Any) -> None:
    cluster = PlainCluster()
    follower = cluster.followers[0]
    cluster.now += 60.0
    call = follower.start(path, message)
    follower.member.pump()
    cluster.run(0.1)
    assert call.status == (0, "")


def test_a_member_that_leads_after_a_pause_takes_no_time_from_leases() -> None:
    cluster = PlainCluster()
    leader, follower = cluster.leader, cluster.followers[0]
    cluster.call(leader, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=1, TTL=10))
    cluster.call(leader, PUT, PutRequest(key=b"held", lease=1))
    cluster.now += 60.0
    leader.start("/etcdserverpb.Maintenance/MoveLeader", MoveLeaderRequest(targetID=follower.id))
    cluster.settle()
    assert cluster.leader is follower
    cluster.run(10.0)
    assert cluster.call(follower, RANGE, RangeRequest(key=b"held")).count == 1
    cluster.run(2.0)
    assert cluster.call(follower, RANGE, RangeRequest(key=b"held")).count == 0
