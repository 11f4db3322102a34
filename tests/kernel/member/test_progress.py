"""A member reports that its writes do not commit, and notices without a client when they do again."""

import pytest

from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api.messages import PutRequest
from trimaran.member.duties.progress import ProgressMonitor
from trimaran.raft import MessageKind

PUT = "/etcdserverpb.KV/Put"


@pytest.fixture
def cluster():
    return PlainCluster()


@pytest.fixture
def reports(cluster):
    seen = []
    ProgressMonitor(cluster.followers[0].member, None, pytest.fail, seen.append).start()
    return seen


def lose_a_write(cluster):
    cluster.lost = lambda _sender, _to, message: getattr(message, "kind", None) is MessageKind.PROPOSE
    cluster.followers[0].start(PUT, PutRequest(key=b"k"))
    cluster.settle()


def test_an_idle_member_proposes_nothing(cluster, reports):
    index = cluster.leader.member.order.commit
    cluster.run(20.0)
    assert (reports, cluster.leader.member.order.commit) == ([], index)


def test_one_lost_write_is_not_an_outage(cluster, reports):
    lose_a_write(cluster)
    cluster.lost = lambda *_: False
    cluster.run(20.0)
    assert reports == []


def test_an_outage_is_reported_until_it_ends_although_no_client_tries_again(cluster, reports):
    lose_a_write(cluster)
    cluster.run(3.1)
    assert reports == ["no write has committed for 3 s"]
    cluster.run(60.0)
    assert len(reports) == 1
    cluster.lost = lambda *_: False
    cluster.run(1.2)
    assert reports[1:] == [""]
    assert cluster.leader.member.store.revision == 1
