"""The lessor: grants and keys. Source: etcd server/lease/lessor.go."""

from __future__ import annotations

import pytest

from trimaran.api import messages as pb
from trimaran.api.errors import LeaseExist, LeaseNotFound, LeaseTTLTooLarge
from trimaran.mvcc.batch import WriteBatch
from trimaran.state.leases import (
    BUCKET,
    MAX_TTL_S,
    Checkpoint,
    Lessor,
    checkpoint_request,
    prepare_grant,
)


def lessor_with(*leases: tuple[int, int]) -> Lessor:
    lessor = Lessor()
    for lease, ttl in leases:
        lessor.grant(lease, ttl, WriteBatch())
    return lessor


# Before the log.


def test_proposer_chooses_id_and_effective_ttl() -> None:
    granted = prepare_grant(pb.LeaseGrantRequest(TTL=1), 2, -1)
    assert (granted.ID, granted.TTL) == (2**63 - 1, 2)
    assert prepare_grant(pb.LeaseGrantRequest(TTL=60, ID=-7), 2, 5) == pb.LeaseGrantRequest(TTL=60, ID=-7)
    assert prepare_grant(pb.LeaseGrantRequest(TTL=-60), 2, 2**63).ID == 1


def test_ttl_above_etcds_bound_is_refused() -> None:
    assert prepare_grant(pb.LeaseGrantRequest(TTL=MAX_TTL_S, ID=1), 2, 0).TTL == 9_000_000_000
    with pytest.raises(LeaseTTLTooLarge):
        prepare_grant(pb.LeaseGrantRequest(TTL=MAX_TTL_S + 1, ID=1), 2, 0)
    with pytest.raises(LeaseTTLTooLarge):
        Lessor().grant(1, MAX_TTL_S + 1, WriteBatch())


# The replicated part.


def test_lease_is_granted_once_and_never_as_zero() -> None:
    lessor = lessor_with((5, 10))
    with pytest.raises(LeaseExist):
        lessor.grant(5, 10, WriteBatch())
    with pytest.raises(LeaseNotFound):
        lessor.grant(0, 10, WriteBatch())
    assert len(lessor) == 1


def test_leases_are_found_again_after_a_restart() -> None:
    """Clients may use negative lease ids (etcd issue 14239)."""
    lessor = Lessor()
    batch = WriteBatch()
    for lease in (7, -7, 2**63 - 1, -(2**63)):
        lessor.grant(lease, 60, batch)
    lessor.checkpoint(-7, 12, batch)
    lessor.drop(7, batch)
    again = Lessor()
    again.load((key, value) for key, value in batch.pairs[BUCKET].items() if value is not None)
    assert [lease in again for lease in (7, -7, 2**63 - 1, -(2**63))] == [False, True, True, True]
    found = again.get(-7)
    assert found is not None
    assert (found.ttl, found.remaining) == (60, 12)


def test_key_is_attached_to_at_most_one_lease() -> None:
    lessor = lessor_with((1, 10), (2, 10))
    one, two = lessor.get(1), lessor.get(2)
    assert one is not None
    assert two is not None
    lessor.attach(b"b", 1)
    lessor.attach(b"a", 1)
    lessor.attach(b"a", 1)
    assert one.sorted_keys() == [b"a", b"b"]
    lessor.attach(b"a", 2)
    assert (one.sorted_keys(), two.sorted_keys(), lessor.lease_of(b"a")) == ([b"b"], [b"a"], 2)
    lessor.attach(b"a", 0)
    lessor.detach(b"b")
    lessor.detach(b"never attached")
    assert (one.sorted_keys(), two.sorted_keys(), lessor.lease_of(b"a")) == ([], [], 0)


def test_checkpoint_of_a_lease_that_is_gone_is_ignored() -> None:
    batch = WriteBatch()
    Lessor().checkpoint(4, 10, batch)
    assert not batch


def test_checkpoint_request_names_lease_and_seconds() -> None:
    request = pb.LeaseCheckpointRequest.FromString(checkpoint_request([Checkpoint(-3, 4)]))
    assert [(checkpoint.ID, checkpoint.remaining_TTL) for checkpoint in request.checkpoints] == [(-3, 4)]
