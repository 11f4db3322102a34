"""Three rounds of the soak test. `python -m tests.system.soak` runs more, with other seeds."""

from dataclasses import asdict

import pytest

from tests.system.soak.combination import LOSSES, STATE_FAULTS, draw
from tests.system.soak.rounds import run_round

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SEEDS = (67, 694, 699)


def test_seeds_cover_every_kind_of_replication_and_every_feature():
    drawn = [draw(seed) for seed in SEEDS]
    assert {each.replication for each in drawn} == {"raft", "auto-join", "postgresql"}
    assert {each.client_tls for each in drawn} == {True, False}
    local = [each for each in drawn if each.replication != "postgresql"]
    assert {each.transport for each in local} == {"tls", "nacl"}
    assert {each.storage for each in local} == {"sqlite+segments", "lmdb+lmdb"}
    assert any(each.features.encrypted for each in local), "only Raft has learners, which a key rotation must reach"
    assert {each.state_fault for each in drawn} == set(STATE_FAULTS)
    assert {each.loss for each in drawn} == set(LOSSES)
    assert {each.write_error for each in drawn} == {True, False}
    features = [asdict(each.features) for each in drawn]
    assert all(any(each[name] for each in features) for name in features[0])


@pytest.mark.timeout(1800)  # beside other tests, a round takes up to five times as long as alone
@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_keeps_its_guarantees_under_load_and_maintenance(seed):
    run_round(seed, print)
