"""The Times RPC on a member with a manual clock, and what the client makes of its responses."""

from datetime import UTC, datetime

import pytest
import trio

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran import errors
from trimaran.api import messages as pb
from trimaran.api.errors import from_status
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran_client import Client
from trimaran_server.services.maintenance.times import TIMES_PATH


class PlainBackend:
    def __init__(self, plain):
        self.plain = plain

    async def call(self, path, request):
        call = self.plain.start(path, pb.TimesRequest.FromString(request))
        self.plain.settle()
        if call.status[0]:
            raise from_status(*call.status)
        return call.answer.SerializeToString()


def put_at(plain, second):
    plain.member.host.unix_time_s = lambda: second
    plain.run(1)
    return plain.call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k")).header.revision


def revision_at(plain, when):
    return trio.run(Client(PlainBackend(plain)).revision_at, when)


def test_compacted_and_future_revisions_have_no_time():
    plain = PlainMember()
    assert [put_at(plain, second) for second in (1000, 2000, 3000)] == [2, 3, 4]
    plain.call("/etcdserverpb.KV/Compact", pb.CompactionRequest(revision=3))
    found = plain.call(TIMES_PATH, pb.TimesRequest(second=2000, revisions=[-1, 2, 3, 4, 5]))
    assert list(found.seconds) == [0, 0, 2000, 3000, 0]
    assert (found.revision, found.oldest_revision, found.oldest_second, found.newest_second) == (0, 3, 2001, 3000)
    assert plain.call(TIMES_PATH, pb.TimesRequest(second=2**63 - 1)).revision == 4
    assert "at most 1000" in plain.fails(TIMES_PATH, pb.TimesRequest(revisions=[1] * 1001))[1]


def test_a_member_without_a_leader_does_not_respond():
    plain = PlainMember(elect=False)
    call = plain.start(TIMES_PATH, pb.TimesRequest())
    plain.settle()
    assert not call.sent


def test_a_read_only_learner_knows_the_time_of_an_acknowledged_write():
    cluster = PlainCluster(seed=1)
    cluster.run(6.0)
    add = pb.MemberAddRequest(peerURLs=["http://m4:2380"], isLearner=True)
    added = cluster.call(cluster.leader, "/etcdserverpb.Cluster/MemberAdd", add).member.ID
    learner = cluster.join("m4", added, LearnerPolicy(LearnerMode.READ_ONLY))
    cluster.run(30.0)
    revision = cluster.call(cluster.leader, "/etcdserverpb.KV/Put", pb.PutRequest(key=b"k")).header.revision
    request = pb.TimesRequest(revisions=[revision])
    found = [cluster.call(member, TIMES_PATH, request).seconds[0] for member in (learner, cluster.leader)]
    assert found[0] == found[1] > 0


def test_ages_count_from_the_clock_of_the_member():
    plain = PlainMember()
    revisions = [put_at(plain, second) for second in (1000, 2000, 3000)]
    assert [revision_at(plain, age) for age in ("1000s", "999s")] == revisions[:2]


def test_time_is_refused_after_a_clock_was_ahead(caplog):
    plain = PlainMember()
    before = put_at(plain, 900)
    put_at(plain, 1000)
    revision_at(plain, "1s")
    assert not caplog.text
    put_at(plain, 90_000)
    put_at(plain, 2000)
    assert revision_at(plain, datetime.fromtimestamp(950, UTC)) == before
    assert "a clock is or was wrong" in caplog.text
    with pytest.raises(errors.TimesUnavailable, match="the candidates are revisions 3 to 5"):
        revision_at(plain, "1s")


def test_times_before_the_upgrade_are_unavailable_but_not_compacted():
    plain = PlainMember()
    for _ in range(3):
        plain.call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k"))
    plain.call("/etcdserverpb.KV/Compact", pb.CompactionRequest(revision=2))
    plain.machine.times.clear(plain.machine.store.batch)  # as in the data of 0.2
    put_at(plain, 2000)
    with pytest.raises(errors.TimesUnavailable, match=r"the oldest available time is .*the oldest revision is 2"):
        revision_at(plain, "1m")
