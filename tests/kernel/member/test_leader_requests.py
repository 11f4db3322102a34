"""What only a leader may propose has no effect if it reaches the log too late."""

import pytest

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api.messages import CompactionRequest, LeaseGrantRequest, MemberRemoveRequest, PutRequest
from trimaran.member.parts.lease_expiry import checkpoint_leases
from trimaran.state import meta
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.entry import Kind, encode_expiry, encode_leader_only
from trimaran.state.leases import Checkpoint, checkpoint_request
from trimaran.state.version import VERSIONS, Version

GRANT = "/etcdserverpb.Lease/LeaseGrant"
PUT = "/etcdserverpb.KV/Put"
OLD, NEW = Version(3, 7, 0), Version(3, 7, 1)


def logged(plain, kind, body):
    outcomes = []
    plain.member.propose(kind, body, outcomes.append)
    plain.settle()
    return outcomes[0]


def late(plain, kind, body, *, term=None, sequence=None):
    term = plain.raft.term if term is None else term
    sequence = plain.member.leader_requests.next_sequence if sequence is None else sequence
    return logged(plain, Kind.LEADER_ONLY, encode_leader_only(term, sequence, kind, body))


def contents(plain):
    snapshot = plain.store.snapshot()
    pairs = {name: dict(snapshot.scan(name)) for name in snapshot.buckets()}
    del pairs[meta.BUCKET][meta.APPLIED_KEY]
    return pairs, list(snapshot.revisions())


def test_a_checkpoint_that_a_deposed_leader_forwards_is_ignored():
    cluster = PlainCluster()
    old, new = cluster.leader, cluster.followers[0]
    cluster.call(old, GRANT, LeaseGrantRequest(ID=1, TTL=30))
    cluster.run(10.0)
    old.member.consensus.transfer_leader(new.id)  # from here on, its proposals wait for the next leader
    outcomes = []
    checkpoint_leases(old.member.lease_expiry, outcomes.append)
    cluster.run(1.0)
    assert cluster.leader is new
    assert [type(outcome.error) for outcome in outcomes] == [errors.LeaderChanged]
    assert [peer.member.machine.lessor.get(1).remaining for peer in cluster.alive] == [0, 0, 0]


@pytest.mark.parametrize("why", ["term", "sequence"])
@pytest.mark.parametrize(
    "kind", [Kind.LEASE_CHECKPOINT, Kind.LEASE_EXPIRE, Kind.COMPACT, Kind.DEPART, Kind.DOWNGRADE], ids=lambda k: k.name
)
def test_a_stale_request_changes_nothing_and_a_current_one_does(kind, why):
    plain = PlainMember()
    plain.call(GRANT, LeaseGrantRequest(ID=1, TTL=30))
    plain.call(PUT, PutRequest(key=b"k", lease=1))
    assert late(plain, Kind.LEASE_CHECKPOINT, b"", sequence=5).error is None
    body = {
        Kind.LEASE_CHECKPOINT: checkpoint_request([Checkpoint(1, 3)]),
        Kind.LEASE_EXPIRE: encode_expiry(plain.raft.term, [1]),
        Kind.COMPACT: CompactionRequest(revision=2).SerializeToString(),
        Kind.DEPART: MemberRemoveRequest(ID=plain.member.id).SerializeToString(),
        Kind.DOWNGRADE: encode_version(OLD),
    }[kind]
    before = contents(plain)
    stale = {"term": plain.raft.term - 1} if why == "term" else {"sequence": 4}
    assert isinstance(late(plain, kind, body, **stale).error, errors.LeaderChanged)
    assert contents(plain) == before
    assert late(plain, kind, body).error is None
    after = contents(plain)
    after[0][meta.BUCKET][meta.LEADER_SEQUENCE_KEY] = before[0][meta.BUCKET][meta.LEADER_SEQUENCE_KEY]
    assert after != before


def test_a_renewal_waits_for_a_checkpoint_that_an_older_entry_cannot_clear():
    plain = PlainMember()
    plain.call(GRANT, LeaseGrantRequest(ID=1, TTL=30))
    plain.run(10.0)
    assert plain.member.lease_timers.checkpoint_all(sequence=7)  # still on its way to the log
    clear = checkpoint_request([Checkpoint(1, 0)])
    late(plain, Kind.LEASE_CHECKPOINT, clear, sequence=6)
    assert plain.member.lease_timers.renew(1) is None
    late(plain, Kind.LEASE_CHECKPOINT, clear, sequence=8)
    assert plain.member.lease_timers.renew(1) == 30


def test_a_leader_that_resumes_its_term_first_overtakes_its_outstanding_expiry():
    """As over a shared log that was unreachable: an abandoned call may still take effect there."""
    plain = PlainMember()
    plain.call(GRANT, LeaseGrantRequest(ID=1, TTL=30))
    member = plain.member
    member.leader_requests.propose(Kind.LEASE_EXPIRE, encode_expiry(plain.raft.term, [1]), lambda _: None)
    _, delayed = member.proposals.entries.popitem()
    plain.member.lease_timers.demote()
    plain.call(PUT, PutRequest(key=b"k"))
    assert not plain.member.lease_timers.primary
    plain.run(0.1)
    assert plain.member.lease_timers.renew(1) == 30
    plain.raft.propose([delayed])
    plain.settle()
    assert 1 in plain.machine.lessor


def test_a_downgrade_leaves_nothing_that_the_older_version_does_not_know():
    plain = PlainMember()
    plain.machine.members.record_incarnation(plain.member.id, 7, plain.machine.store.batch)
    plain.call(GRANT, LeaseGrantRequest(ID=1, TTL=30))
    logged(plain, Kind.DOWNGRADE, encode_version(OLD))
    assert late(plain, Kind.CLUSTER_VERSION, Step(VERSIONS[-1], OLD).encode()).error is None
    assert plain.store.get(meta.BUCKET, meta.LEADER_SEQUENCE_KEY) is None
    assert plain.machine.members.get(plain.member.id).incarnation == 0
