"""A leader's late request does not reach a later lease with the same ID, wherever the grant has come from."""

import pytest

from tests.kernel.member.plain import PlainMember
from trimaran.api.messages import LeaseGrantRequest, LeaseRevokeRequest
from trimaran.state import leases
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.entry import Kind, encode_expiry
from trimaran.state.leases import Checkpoint, checkpoint_request
from trimaran.state.machine import Machine
from trimaran.state.version import VERSIONS, Version

LEASE = "/etcdserverpb.Lease/"


def held_back(plain, kind):
    """An entry about the leases 1 and 2 that the leader has made, and that is not in the log yet."""
    checkpoints = checkpoint_request([Checkpoint(1, 3), Checkpoint(2, 3)])
    body = encode_expiry(plain.raft.term, [1, 2]) if kind is Kind.LEASE_EXPIRE else checkpoints
    plain.member.leader_requests.propose(kind, body, lambda _: None)
    return plain.member.proposals.entries.popitem()[1]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("kind", "left"), [(Kind.LEASE_EXPIRE, {1: 0}), (Kind.LEASE_CHECKPOINT, {1: 0, 2: 3})])
def test_late_request_reaches_only_the_leases_that_its_leader_knew(kind, left, restarts):
    plain = PlainMember()
    for lease in (1, 2):
        plain.call(LEASE + "LeaseGrant", LeaseGrantRequest(ID=lease, TTL=30))
    late = held_back(plain, kind)
    plain.call(LEASE + "LeaseRevoke", LeaseRevokeRequest(ID=1))
    plain.call(LEASE + "LeaseGrant", LeaseGrantRequest(ID=1, TTL=600))
    machine = plain.machine
    if restarts:
        machine = Machine(plain.store)
        list(machine.load_slices())
    assert machine.apply(machine.applied_index + 1, machine.applied_term, late).error is None
    assert {lease.id: lease.remaining for lease in machine.lessor.all()} == left


def test_downgrade_stores_leases_as_older_releases_read_them():
    plain, older = PlainMember(), Version(3, 7, 4)

    def sizes():
        plain.settle()
        return [len(value) for _, value in plain.store.scan(leases.BUCKET)]

    plain.call(LEASE + "LeaseGrant", LeaseGrantRequest(ID=1, TTL=30))
    assert sizes() == [24]
    plain.member.propose(Kind.DOWNGRADE, encode_version(older), lambda _: None)
    plain.member.propose(Kind.CLUSTER_VERSION, Step(VERSIONS[-1], older).encode(), lambda _: None)
    plain.call(LEASE + "LeaseGrant", LeaseGrantRequest(ID=2, TTL=30))
    assert sizes() == [16, 16]
