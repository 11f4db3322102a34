"""No sequence of steps takes a claim back to a state in which it would be trusted."""

from trimaran_client.locks.states import LEAVING, State, moved


def reachable(start):
    found = {start}
    for _ in State:
        found |= {moved(state, target) for state in found for target in State}
    return found


def test_every_state_is_reachable_and_can_end():
    assert reachable(State.CREATING) == set(State)
    assert all(State.RELEASED in reachable(state) for state in State)


def test_claim_whose_key_may_be_gone_is_never_held_again():
    assert all(reachable(state) <= set(LEAVING) for state in LEAVING)
    assert reachable(State.RELEASED) == {State.RELEASED}


def test_acknowledged_job_is_not_acknowledged_again():
    assert reachable(State.DONE) == {State.DONE, *LEAVING}
