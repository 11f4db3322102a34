"""Members serve only from the floor of cluster versions on, and a leader raises any cluster that is below it."""

import pytest

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.base.config import MemberConfig
from trimaran.member.duties.publication import Publication
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.entry import Kind
from trimaran.state.membership import MemberInfo
from trimaran.state.version import FLOOR, VERSIONS
from trimaran_server.upkeep.schedule import once_led

PUT = "/etcdserverpb.KV/Put"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
BELOW = [version for version in VERSIONS if version < FLOOR]


def start_keepers(cluster, peers=None):
    """Returns the events of their warnings."""
    warned = []
    for peer in peers or cluster.alive:
        peer.member.host.warn = lambda event, **_: warned.append(event)
        VersionKeeper(peer.member).start()
    return warned


def log_downgrade(cluster, target, *, is_stepped):
    """Write the entries of a pending downgrade, as the log of release 0.8 may have them."""
    cluster.leader.member.propose(Kind.DOWNGRADE, encode_version(target), lambda _: None)
    if is_stepped:
        cluster.leader.member.propose(Kind.CLUSTER_VERSION, Step(VERSIONS[-1], target).encode(), lambda _: None)
    cluster.settle()


def states(cluster):
    return {(peer.member.machine.version.current, peer.member.machine.version.target) for peer in cluster.alive}


@pytest.mark.parametrize("keeps_version", [False, True])
@pytest.mark.parametrize("target", BELOW, ids=str)
def test_leader_cancels_a_downgrade_and_raises_the_cluster_although_a_member_is_down(target, keeps_version):
    cluster = PlainCluster(config=MemberConfig(keeps_version=keeps_version))
    gone = cluster.followers[0]
    cluster.publish(gone, MemberInfo(gone.id, gone.name, ()))
    log_downgrade(cluster, target, is_stepped=True)
    assert states(cluster) == {(target, target)}
    cluster.stop(gone)
    warned = start_keepers(cluster)
    cluster.run(1.0)
    assert (states(cluster), warned) == ({(FLOOR, None)}, ["downgrade_cancelled"])


def test_pending_downgrade_below_the_floor_is_never_carried_out():
    cluster = PlainCluster()
    cluster.call(cluster.leader, GRANT, pb.LeaseGrantRequest(ID=1, TTL=600))
    generation = cluster.leader.member.machine.lessor.get(1).generation
    log_downgrade(cluster, VERSIONS[0], is_stepped=False)
    start_keepers(cluster)
    cluster.run(5.0)
    assert states(cluster) == {(VERSIONS[-1], None)}
    assert cluster.leader.member.machine.lessor.get(1).generation == generation != 0


def test_member_neither_writes_nor_publishes_until_the_cluster_is_raised():
    cluster, published, failures = PlainCluster(newest=False), [], []
    follower = cluster.followers[0]
    start_keepers(cluster, cluster.followers)  # but not yet the leader's
    info = MemberInfo(follower.id, follower.name, ())
    Publication(follower.member, info, lambda: published.append(True), failures.append).propose()
    refused = follower.start(PUT, pb.PutRequest(key=b"k"))
    cluster.run(20.0)
    assert refused.status == (errors.StatusCode.UNAVAILABLE, errors.below_floor("3.7.0", str(FLOOR)).text)
    assert (published, failures) == ([], [])

    start_keepers(cluster, [cluster.leader])
    cluster.run(1.0)
    assert (published, failures) == ([True], [])
    cluster.call(follower, PUT, pb.PutRequest(key=b"k"))


def test_founder_without_a_quorum_reports_one_timeout_for_each_attempt():
    cluster, failures = PlainCluster(newest=False), []
    alone = cluster.followers[0]
    for peer in [peer for peer in cluster.alive if peer is not alone]:
        cluster.stop(peer)
    Publication(alone.member, MemberInfo(alone.id, alone.name, ()), pytest.fail, failures.append).propose()
    cluster.run(2.5 * (alone.member.deadline() - cluster.now))
    assert list(map(type, failures)) == [errors.Timeout] * 2


def test_lease_timers_wait_for_the_floor():
    plain = PlainMember(newest=False)
    plain.run(3.0)
    assert not plain.member.lease_timers.primary
    VersionKeeper(plain.member).start()
    plain.run(1.0)
    assert plain.member.lease_timers.primary


def test_leaders_request_below_the_floor_does_not_delay_the_lease_timers():
    plain, outcomes = PlainMember(newest=False), []
    plain.member.leader_requests.propose(Kind.LEASE_CHECKPOINT, b"", outcomes.append)
    assert outcomes[0].error.text == errors.below_floor("3.7.0", str(FLOOR)).text
    assert plain.member.leader_requests.settled


def test_periodic_work_waits_for_the_floor():
    plain, calls = PlainMember(newest=False), []
    once_led(plain.member, lambda: calls.append(plain.member.machine.version.current))
    plain.run(3.0)
    VersionKeeper(plain.member).start()
    plain.run(1.0)
    assert calls == [FLOOR]


def test_cluster_is_raised_whatever_the_size_limit_of_requests():
    plain = PlainMember(config=MemberConfig(max_request_bytes=1), newest=False)
    VersionKeeper(plain.member).start()
    plain.run(1.0)
    assert plain.member.machine.version.current == VERSIONS[-1]


@pytest.mark.parametrize("target", ["3.6", *map(str, BELOW)])
@pytest.mark.parametrize("action", [pb.DowngradeRequest.VALIDATE, pb.DowngradeRequest.ENABLE])
def test_downgrade_below_the_floor_is_refused(action, target):
    status = PlainMember().fails(
        "/etcdserverpb.Maintenance/Downgrade", pb.DowngradeRequest(action=action, version=target)
    )
    assert status[1] == errors.InvalidDowngradeTargetVersion.text
