"""Real processes under faults and load: after each fault the test checks every guarantee.

TRIMARAN_FAULT_ROUNDS sets the number of rounds with mixed faults at the end, TRIMARAN_FAULT_SEED their random choices,
and TRIMARAN_FAULT_MEMBERS the number of members.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Iterator
from random import Random

import pytest

from tests.seeds import fault_seed
from tests.system.cluster.harness import Cluster, cluster_of
from tests.system.cluster.history import Load
from tests.system.cluster.nemeses import NEMESES, SOME, Nemesis

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SEED = fault_seed()
ROUNDS = int(os.environ.get("TRIMARAN_FAULT_ROUNDS", "2"))
MEMBERS = int(os.environ.get("TRIMARAN_FAULT_MEMBERS", "5"))


class Rounds:
    """A cluster for one fault after the other; after a failed round the next one gets a new cluster.

    The cluster is reused because faults should meet one with a history, and starting three processes takes seconds.
    """

    def __init__(self, size: int, *flags: str) -> None:
        self._size = size
        self._flags = flags
        self._stack = contextlib.ExitStack()
        self._cluster: Cluster | None = None
        self._number = 0

    @contextlib.contextmanager
    def round(self) -> Iterator[tuple[Cluster, bytes]]:
        """The healthy cluster, and a prefix that no other round writes to."""
        if self._cluster is None:
            self._cluster = self._stack.enter_context(cluster_of(self._size, *self._flags))
        self._number += 1
        cluster = self._cluster
        try:
            yield cluster, b"round-%d" % self._number
            crashes = cluster.crashes()
            assert not crashes, "\n".join(crashes)
        except BaseException as error:
            self._cluster = None
            with contextlib.suppress(type(error)):
                self._stack.__exit__(type(error), error, error.__traceback__)
            self._stack = contextlib.ExitStack()
            raise

    def close(self) -> None:
        self._stack.close()


@pytest.fixture(scope="module")
def three() -> Iterator[Rounds]:
    """A small snapshot count, so that logs are truncated and members that were away get snapshots."""
    rounds = Rounds(3, "--snapshot-count", "200", "--no-strict-reconfig-check")
    yield rounds
    rounds.close()


def survive(cluster: Cluster, prefix: bytes, chance: Random, *nemeses: Nemesis) -> None:
    """Run the load, add faults, repair the cluster, run more load, and check the record."""
    with Load(cluster, prefix, chance) as load:
        for nemesis in nemeses:
            nemesis(cluster, load, chance)
        cluster.heal()
        cluster.wait_leader()
        load.progress(SOME)
        load.judge()


@pytest.mark.parametrize("name", NEMESES)
def test_guarantees_hold_under_fault(three: Rounds, name: str) -> None:
    """Checks every acknowledged write, every read, every watch event, and that hashes are equal."""
    with three.round() as (cluster, prefix):
        survive(cluster, prefix, Random(SEED), NEMESES[name])


def test_guarantees_hold_under_a_mix_of_faults() -> None:
    """Two faults in each round; the second starts while the first still lasts."""
    chance = Random(SEED)
    rounds = Rounds(MEMBERS, "--snapshot-count", "200", "--no-strict-reconfig-check")
    try:
        for number in range(ROUNDS):
            names = [chance.choice(list(NEMESES)) for _ in range(chance.randint(1, 2))]
            sys.stderr.write(f"round {number} of seed {SEED}: {', '.join(names)}\n")
            with rounds.round() as (cluster, prefix), Load(cluster, prefix, chance) as load:
                for name in names:
                    NEMESES[name](cluster, load, chance)
                    cluster.heal()
                cluster.wait_leader()
                load.progress(SOME)
                load.judge()
                sys.stderr.write(f"{load.summary()}\n{cluster.summary()}\n")
    finally:
        rounds.close()
