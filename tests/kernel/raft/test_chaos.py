"""Random schedules against the invariants of Raft. A failing run is replayed by its seed: `pytest tests/kernel/raft -k seed17-`."""

from __future__ import annotations

import pytest

from tests.kernel.raft.network import Chaos
from tests.seeds import seeds

#: These runs found nearly all of twenty bugs made on purpose (votes not written, reads without a quorum, commits of
#: older terms, ...); test_paper.py covers the few others. To search longer, raise these numbers.
SEEDS = 200
STEPS = 5000


@pytest.mark.parametrize("seed", seeds(40, SEEDS), ids="seed{}-".format)
def test_invariants_hold_under_faults_and_the_cluster_recovers_when_they_end(seed: int) -> None:
    """Paper figure 3: the five properties; thesis 6.4: reads; 10.2.1: what is committed is durable on a quorum."""
    chaos = Chaos(seed)
    chaos.run(STEPS)
    chaos.recover()
