"""The corruption check reports the members whose data differs from the others', and only those."""

from __future__ import annotations

import pytest

from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.messages import AlarmRequest, AlarmType, CompactionRequest, PutRequest, RangeRequest
from trimaran.member.base.config import MemberConfig
from trimaran.member.base.steps import Steps, run
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.hash import hash_kv
from trimaran.mvcc.revision import Revision
from trimaran.mvcc.store import KeyValueHash
from trimaran.runtime.cluster.damage import Outvoted
from trimaran.state.entry import Kind
from trimaran_server.upkeep.corruption import UNREACHABLE_S, Comparison
from trimaran_server.upkeep.verdict import Fingerprint, conclude, decode_fingerprint

ALARM = "/etcdserverpb.Maintenance/Alarm"
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"


def hashed(value: int, compacted: int = -1) -> KeyValueHash:
    return KeyValueHash(value, compacted, 10)


@pytest.mark.parametrize(
    ("hashes", "corrupt"),
    [
        ({1: hashed(5), 2: hashed(5), 3: hashed(5)}, ()),
        ({1: hashed(5), 2: hashed(6), 3: hashed(5)}, (2,)),
        ({1: hashed(6), 2: hashed(5), 3: hashed(5)}, (1,)),
        ({1: hashed(5), 2: hashed(6)}, ()),
        ({1: hashed(5), 2: hashed(6), 3: hashed(7)}, ()),
        ({1: hashed(5), 2: hashed(6, compacted=3), 3: hashed(5)}, ()),
        ({1: hashed(5)}, ()),
    ],
)
def test_members_that_differ_from_the_majority_are_reported(
    hashes: dict[int, KeyValueHash], corrupt: tuple[int, ...]
) -> None:
    """Without a majority no member is blamed; only hashes of the same compaction revision count."""
    fingerprints = {member: Fingerprint(0, (each.compact_revision, each.hash)) for member, each in hashes.items()}
    assert conclude(0, fingerprints, hashes, hashes).corrupt == corrupt


def compare(cluster: PlainCluster, peer: PlainPeer, within_s: float = 10.0) -> Comparison:
    found: list[Comparison] = []

    def steps() -> Steps:
        found.append((yield from peer.corruption.compare()))

    run(steps())
    cluster.settle()
    cluster.run(within_s)
    return found[0]


def filled(count: int = 3, *, repairs: bool = False, **settings: object) -> PlainCluster:
    cluster = PlainCluster(count, **settings)
    for peer in cluster.alive:
        peer.corruption._repairs = repairs
    for n in range(10):
        cluster.call(cluster.leader, PUT, PutRequest(key=b"k%d" % n, value=b"value"))
    return cluster


def damage(peer: PlainPeer, revision: int) -> None:
    """Change bytes on the member's disk; the length stays the same."""
    (record,) = [each for each in peer.store.revisions((revision, 0), 1) if each.main == revision]
    changed = Revision(*record.fields()[:-1], record.wire.replace(b"value", b"vALUE"))
    batch = type(peer.member.store.batch)()
    batch.revisions.append(changed)
    peer.store.commit(batch)
    peer.member.store.index.live[record.key] = changed.wire


@pytest.mark.parametrize("damaged", ["leader", "follower"])
def test_damaged_member_that_cannot_repair_itself_stops_all_writes(damaged: str) -> None:
    cluster = filled()
    peer = cluster.leader if damaged == "leader" else cluster.followers[0]
    damage(peer, 5)
    assert compare(cluster, cluster.leader).corrupt == (peer.id,)
    healthy = cluster.followers[1]
    assert [each for each in cluster.alive if isinstance(each.member.failure, Outvoted)] == [peer]
    assert cluster.fails(peer, RANGE, RangeRequest(key=b"k3", serializable=True))[1] == errors.NoLeader.text
    alarms = cluster.call(healthy, ALARM, AlarmRequest()).alarms
    assert [(alarm.memberID, alarm.alarm) for alarm in alarms] == [(peer.id, AlarmType.CORRUPT)]
    assert cluster.fails(healthy, PUT, PutRequest(key=b"k"))[1] == errors.Corrupt.text


def test_members_that_agree_raise_nothing() -> None:
    cluster = filled()
    comparison = compare(cluster, cluster.followers[0])
    assert (comparison.corrupt, comparison.silent) == ((), ())
    assert not cluster.call(cluster.leader, ALARM, AlarmRequest()).alarms


def test_unresponsive_member_is_reported_as_silent_not_corrupt() -> None:
    cluster = filled()
    silent = cluster.followers[0].id
    cluster.lost = lambda sender, _to, message: sender == silent and isinstance(message, PeerRpc)
    comparison = compare(cluster, cluster.leader)
    assert (comparison.corrupt, comparison.silent) == ((), (silent,))


def test_unreachable_member_has_a_shorter_timeout() -> None:
    """A starting member compares its data before it serves clients, also while another member is down."""
    cluster = filled()
    gone = cluster.followers[0]
    cluster.stop(gone)
    comparison = compare(cluster, cluster.leader, within_s=UNREACHABLE_S + 0.2)
    assert (comparison.corrupt, comparison.silent) == ((), (gone.id,))


def test_leader_compares_hashes_periodically() -> None:
    """The check is on by default: etcd 3.5 lost data because differences between members were not detected."""
    assert MemberConfig().corrupt_check_s > 0
    cluster = PlainCluster(config=MemberConfig(corrupt_check_s=20.0))
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k", value=b"value"))
    cluster.call(cluster.leader, "/etcdserverpb.KV/Compact", CompactionRequest(revision=2))
    damaged = cluster.followers[0]
    damage(damaged, 2)
    cluster.run(30.0)
    assert cluster.leader.member.machine.alarms.active() == [(int(AlarmType.CORRUPT), damaged.id)]


def failed(cluster):
    return {peer.id: peer.member.failure.is_repairable for peer in cluster.alive if peer.member.failure is not None}


def alarms(peer):
    return [member for _, member in peer.member.machine.alarms.active()]


def change_auth(kind, request):
    return lambda peer: peer.member.machine.auth.apply(kind, request.SerializeToString(), WriteBatch())


DIVERGENCES = {
    "value": lambda peer: damage(peer, 5),
    "lease": lambda peer: peer.member.machine.lessor.grant(7, 600, WriteBatch()),
    "user": change_auth(Kind.USER_ADD, pb.AuthUserAddRequest(name="guest", hashedPassword="eA==")),
    "role": change_auth(Kind.ROLE_ADD, pb.AuthRoleAddRequest(name="guests")),
    "compaction": lambda peer: peer.member.store.schedule_compaction(3),
}


@pytest.mark.parametrize("who", ["leader", "follower"])
@pytest.mark.parametrize("what", DIVERGENCES)
def test_outvoted_member_is_repaired_without_an_alarm(what, who):
    cluster = filled(repairs=True)
    peer = cluster.leader if who == "leader" else cluster.followers[0]
    DIVERGENCES[what](peer)
    assert compare(cluster, cluster.leader, 1.0).corrupt == (peer.id,)
    assert (failed(cluster), alarms(cluster.followers[1])) == ({peer.id: True}, [])


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_member_with_more_revisions_than_the_majority_is_not_repaired(who):
    """It may have been restored from a newer backup than the others."""
    cluster = filled(repairs=True)
    peer = cluster.leader if who == "leader" else cluster.followers[0]
    writing = peer.member.store.write()
    writing.put(b"only", b"copy", 0)
    writing.commit()
    compare(cluster, cluster.leader, 1.0)
    assert (failed(cluster), alarms(cluster.followers[1])) == ({peer.id: False}, [peer.id])


def test_without_a_majority_no_member_is_blamed_until_the_third_returns():
    cluster = filled(repairs=True, config=MemberConfig(corrupt_check_s=20.0))
    leader, (healthy, away) = cluster.leader, cluster.followers
    damage(leader, 5)
    cluster.lost = lambda sender, _to, message: sender == away.id and isinstance(message, PeerRpc)
    cluster.run(27.0)
    assert leader.corruption.last.is_split
    assert (failed(cluster), alarms(healthy)) == ({}, [0])
    cluster.lost = lambda *_: False
    cluster.run(12.0)
    assert failed(cluster) == {leader.id: True}


def test_order_of_peer_urls_is_not_a_difference():
    cluster = filled()
    for number, peer in enumerate(cluster.alive):
        urls = ["http://a:1", "http://b:1"][:: -1 if number else 1]
        peer.member.machine.members.update(cluster.leader.id, urls, WriteBatch())
    assert compare(cluster, cluster.leader).all_agree


def test_incomplete_round_is_repeated_before_the_next_period():
    cluster = filled(config=MemberConfig(corrupt_check_s=60.0))
    check, silent = cluster.leader.corruption, cluster.followers[0].id
    cluster.lost = lambda sender, _to, message: sender == silent and isinstance(message, PeerRpc)
    cluster.run(70.0)
    assert (check.last.silent, check.incomplete_since is None) == ((silent,), False)
    cluster.lost = lambda *_: False
    cluster.run(20.0)
    assert (check.last.all_agree, check.incomplete_since) == (True, None)


def test_lost_verdict_is_repeated_while_another_member_is_down():
    cluster = filled(5, repairs=True, config=MemberConfig(corrupt_check_s=60.0))
    damaged, away = cluster.followers[:2]
    damage(damaged, 5)
    cluster.leader.member.link_down(away.id)
    lost = [PeerMethod.OUTVOTED]
    cluster.lost = lambda sender, _to, rpc: isinstance(rpc, PeerRpc) and (sender == away.id or rpc.method in lost)
    cluster.run(62.0)
    assert (cluster.leader.corruption.last.corrupt, failed(cluster)) == ((damaged.id,), {})
    lost.clear()
    cluster.run(30.0)
    assert failed(cluster) == {damaged.id: True}


@pytest.mark.parametrize("finder", ["follower", "former leader"])
def test_lost_verdict_is_repeated_by_a_member_that_does_not_lead(finder):
    cluster = filled(repairs=True, config=MemberConfig(corrupt_check_s=300.0))
    (damaged, other), leader = cluster.followers, cluster.leader
    damage(damaged, 5)
    cluster.lost = lambda _sender, _to, rpc: isinstance(rpc, PeerRpc) and rpc.method == PeerMethod.OUTVOTED
    (other if finder == "follower" else leader).corruption.confirm()
    cluster.run(1.0)
    if finder == "former leader":
        leader.member.consensus.transfer_leader(other.id)
        cluster.settle()
        assert cluster.leader is other
    assert failed(cluster) == {}
    cluster.lost = lambda *_: False
    cluster.run(30.0)
    assert failed(cluster) == {damaged.id: True}


def test_hash_that_outlasts_the_request_timeout_is_still_compared():
    cluster = filled()
    slow = cluster.followers[0]
    mark = type("SlowMark", (), {"revision": slow.member.store.revision})()
    marks = slow.member.machine.marks

    def digest():
        until = cluster.now + 3 * cluster.config.request_timeout_s
        while cluster.now < until:
            cluster.now += 0.01  # the cluster settles only when no member has work
            if round(cluster.now * 100) % 10 == 0:
                for peer in cluster.alive:
                    peer.member.tick(cluster.now)
            yield
        return (yield from marks.pop("real").digest())

    class Marks(dict):
        def __setitem__(self, index, real):
            marks["real"] = real
            super().__setitem__(index, mark)

    mark.digest, slow.member.machine.marks = digest, Marks()
    assert compare(cluster, cluster.leader).all_agree


def with_an_oldest_version():
    """Revision 5 is visible at the compaction revision, and was overwritten later."""
    cluster = filled()
    cluster.call(cluster.leader, "/etcdserverpb.KV/Compact", CompactionRequest(revision=8, physical=True))
    cluster.call(cluster.leader, PUT, PutRequest(key=b"k3", value=b"newer"))
    cluster.run(1.0)
    return cluster


def test_version_that_only_the_compaction_revision_shows_is_compared():
    cluster = with_an_oldest_version()
    peer = cluster.followers[0]
    current = peer.member.store.index.live[b"k3"]
    damage(peer, 5)
    peer.member.store.index.live[b"k3"] = current
    assert hash_kv(peer.member.store) == hash_kv(cluster.leader.member.store)
    assert compare(cluster, cluster.leader).corrupt == (peer.id,)


def test_fingerprint_has_the_scope_that_earlier_releases_send():
    cluster = with_an_oldest_version()
    compare(cluster, cluster.leader)
    (computed,) = cluster.leader.corruption._fingerprints.values()
    assert decode_fingerprint(computed.value).keys[0] == -3 - 8


@pytest.mark.parametrize(
    ("digests", "voters", "corrupt", "is_split"),
    [
        ({1: 5, 2: 5, 3: 6}, (1, 2, 3, 4, 5), (), True),
        ({1: 5, 2: 5, 3: 5, 4: 6}, (1, 2, 3, 4, 5), (4,), False),
        ({1: 5, 2: 6}, (1,), (), True),
        ({1: 5, 2: 5, 3: 6}, (1,), (3,), False),
        ({1: 5, 2: 6, 3: 6, 4: 5, 5: 5}, (1, 2, 3), (1, 4, 5), False),
    ],
)
def test_majority_is_counted_among_all_voters(digests, voters, corrupt, is_split):
    fingerprints = {member: Fingerprint(digest, (-1, 0)) for member, digest in digests.items()}
    comparison = conclude(10, fingerprints, {*digests, *voters}, voters)
    assert (comparison.corrupt, comparison.is_split) == (corrupt, is_split)


@pytest.mark.parametrize("count", [3, 5])
def test_members_with_different_keys_do_not_count_as_one_majority(count):
    """Otherwise a repair could copy the wrong keys, which would then outvote the only intact member."""
    cluster = filled(count, repairs=True)
    first, second = cluster.followers[:2]
    DIVERGENCES["lease"](first)
    DIVERGENCES["value"](second)
    compare(cluster, cluster.leader, 1.0)
    expected = ({}, [0]) if count == 3 else ({first.id: True, second.id: True}, [])
    assert (failed(cluster), alarms(cluster.leader)) == expected


@pytest.mark.parametrize("keys", [None, (4, 9)])
def test_compaction_during_a_round_does_not_split_the_majority(keys):
    fingerprints = {1: Fingerprint(5, (-1, 0)), 2: Fingerprint(5, keys), 3: Fingerprint(6, None)}
    assert conclude(10, fingerprints, fingerprints, fingerprints) == Comparison(10, (3,), ())
