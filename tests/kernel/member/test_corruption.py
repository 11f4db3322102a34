"""The corruption check reports the members whose data differs from the others', and only those."""

from __future__ import annotations

import pytest

from tests.kernel.member.plain_cluster import PlainCluster, PlainPeer
from trimaran.api import errors
from trimaran.api.messages import AlarmRequest, AlarmType, CompactionRequest, PutRequest
from trimaran.member.config import MemberConfig
from trimaran.member.corruption import UNREACHABLE_S, Comparison, dissenters
from trimaran.member.peer_rpc import PeerRpc
from trimaran.member.steps import Steps, run
from trimaran.mvcc.revision import Revision
from trimaran.mvcc.store import KeyValueHash

ALARM = "/etcdserverpb.Maintenance/Alarm"
PUT = "/etcdserverpb.KV/Put"


def hashed(value: int, compacted: int = -1) -> KeyValueHash:
    return KeyValueHash(value, compacted, 10)


@pytest.mark.parametrize(
    ("hashes", "corrupt"),
    [
        ({1: hashed(5), 2: hashed(5), 3: hashed(5)}, ()),
        ({1: hashed(5), 2: hashed(6), 3: hashed(5)}, (2,)),
        ({1: hashed(6), 2: hashed(5), 3: hashed(5)}, (1,)),
        ({1: hashed(5), 2: hashed(6)}, (2,)),
        ({1: hashed(5), 2: hashed(6), 3: hashed(7)}, (2, 3)),
        ({1: hashed(5), 2: hashed(6, compacted=3), 3: hashed(5)}, ()),
        ({1: hashed(5)}, ()),
    ],
)
def test_members_that_differ_from_the_majority_are_reported(
    hashes: dict[int, KeyValueHash], corrupt: tuple[int, ...]
) -> None:
    """Without a majority the asking member counts as right; only hashes of the same compaction revision count."""
    assert dissenters(hashes, own=1) == corrupt


def compare(cluster: PlainCluster, peer: PlainPeer, within_s: float = 10.0) -> Comparison:
    found: list[Comparison] = []

    def steps() -> Steps:
        found.append((yield from peer.corruption.compare()))

    run(steps())
    cluster.settle()
    cluster.run(within_s)
    return found[0]


def filled() -> PlainCluster:
    cluster = PlainCluster()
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
def test_a_damaged_member_is_found_and_writes_stop(damaged: str) -> None:
    cluster = filled()
    peer = cluster.leader if damaged == "leader" else cluster.followers[0]
    damage(peer, 5)
    assert compare(cluster, cluster.leader).corrupt == (peer.id,)
    alarms = cluster.call(cluster.followers[0], ALARM, AlarmRequest()).alarms
    assert [(alarm.memberID, alarm.alarm) for alarm in alarms] == [(peer.id, AlarmType.CORRUPT)]
    assert cluster.fails(cluster.leader, PUT, PutRequest(key=b"k"))[1] == errors.Corrupt.text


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
