"""Reads and leases continue after leadership is lost or interrupted."""

from __future__ import annotations

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api.messages import LeaseGrantRequest, PutRequest, RangeRequest

RANGE = "/etcdserverpb.KV/Range"


def test_a_read_is_retried_when_its_leader_steps_down() -> None:
    """etcd issue 12680."""
    cluster = PlainCluster()
    old = cluster.leader
    cluster.lost = lambda *_: True
    read = old.start(RANGE, RangeRequest(key=b"k"))
    cluster.settle()
    assert read.status is None
    old.member.consensus.step_down()
    cluster.lost = lambda *_: False
    cluster.run(3.0)
    assert read.status == (0, "")


def test_a_follower_that_missed_a_write_does_not_serve_a_stale_read() -> None:
    cluster = PlainCluster()
    behind = cluster.followers[0]
    cluster.lost = lambda _sender, to, _message: to == behind.id
    cluster.call(cluster.leader, "/etcdserverpb.KV/Put", PutRequest(key=b"k", value=b"v"))
    cluster.lost = lambda *_: False
    assert [kv.value for kv in cluster.call(behind, RANGE, RangeRequest(key=b"k")).kvs] == [b"v"]


def test_leases_expire_without_a_write_when_a_leader_resumes_its_term() -> None:
    """As over a shared log that was unreachable: the term is the same, so no new entry starts it."""
    plain = PlainMember()
    plain.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=1, TTL=5))
    plain.member.lease_timers.demote()
    plain.run(10.0)
    assert 1 not in plain.machine.lessor
