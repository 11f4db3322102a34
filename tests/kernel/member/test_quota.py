"""A request counts against the space quota only while it waits, or once it is applied."""

import pytest

from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api.messages import PutRequest
from trimaran.member.base.config import MemberConfig

PUT = "/etcdserverpb.KV/Put"
LARGE = PutRequest(key=b"k", value=bytes(1_000_000))


@pytest.mark.parametrize("end", ["timeout", "cancellation"])
@pytest.mark.parametrize("at_a_time", [3, 30])
def test_failed_writes_raise_no_alarm_and_leave_the_whole_quota(end, at_a_time):
    cluster = PlainCluster(config=MemberConfig(quota_bytes=10_000_000))
    cut_off = cluster.followers[0]
    cluster.lost = lambda sender, to, _: cut_off.id in (sender, to)
    for _ in range(5):
        calls = [cut_off.start(PUT, LARGE) for _ in range(at_a_time)]
        for call in calls if end == "cancellation" else ():
            call.cancel()
        cluster.run(20.0)
        assert errors.NoSpace.text not in [call.status[1] for call in calls if call.status]
    cluster.lost = lambda *_: False
    cluster.run(5.0)
    calls = [cut_off.start(PUT, LARGE) for _ in range(9)]
    cluster.finish(calls)
    assert [call.status for call in calls] == [(0, "")] * 9
    assert cluster.fails(cut_off, PUT, LARGE)[1] == errors.NoSpace.text
