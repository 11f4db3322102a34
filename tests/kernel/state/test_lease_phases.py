"""Every event in every phase of a lease."""

import pytest

from trimaran.state.lease import Lease, Phase

RUNNING, CHECKPOINTED, EXPIRING = Phase
#: By event, the phase after RUNNING, CHECKPOINTED and EXPIRING. The lease's newest checkpoint is in entry 5.
AFTER = {
    "checkpointed": (lambda lease: lease.checkpointed(6), CHECKPOINTED, CHECKPOINTED, EXPIRING),
    "cleared": (lambda lease: lease.cleared(6), RUNNING, RUNNING, EXPIRING),
    "cleared too early": (lambda lease: lease.cleared(4), RUNNING, CHECKPOINTED, EXPIRING),
    "expire": (lambda lease: lease.expire(), EXPIRING, EXPIRING, EXPIRING),
    "take over": (lambda lease: lease.take_over(), RUNNING, RUNNING, RUNNING),
}


@pytest.mark.parametrize("event", AFTER)
def test_event_leads_to_its_phase(event):
    happen, *expected = AFTER[event]
    for before, after in zip(Phase, expected, strict=True):
        lease = Lease(1, 10)
        lease.phase, lease.checkpoint_sequence = before, 5
        happen(lease)
        assert lease.phase is after


def test_new_leader_clears_a_stored_checkpoint_before_it_renews():
    lease = Lease(1, 10, remaining=4)
    lease.take_over()
    assert lease.phase is CHECKPOINTED
