"""The simulator finds each mistake in the table of docs/simulator.md with the seed given there."""

from __future__ import annotations

import os

import pytest

from tests.sim.mutations import DOCS, MUTATIONS, UNFOUND, Found, Mutation, mutated, recorded, search, violation
from trimaran.raft import quorum

pytestmark = [pytest.mark.long, pytest.mark.source]  # mutations edit the source of compiled modules

TABLE = recorded(DOCS.read_text())
BY_NAME = {mutation.name: mutation for mutation in MUTATIONS}
#: Search from seed 0, as for the table, and do not only run the seed in the table.
FROM_ZERO = bool(os.environ.get("TRIMARAN_MUTATIONS_FROM_ZERO"))
HINT = "the table of docs/simulator.md is made anew by: python -m tests.sim.mutations"


def test_the_table_has_every_mutation_once() -> None:
    assert [found.name for found in TABLE] == [mutation.name for mutation in MUTATIONS], HINT
    assert len(TABLE) >= 20


@pytest.mark.parametrize("found", TABLE, ids=lambda found: found.name)
def test_a_mistake_in_the_kernel_is_found(found: Found) -> None:
    mutation = BY_NAME[found.name]
    if FROM_ZERO:
        assert search(mutation) == found, HINT
        return
    seen = violation(mutation, found.seed)
    assert seen is not None, f"seed {found.seed} finds it no more; {HINT}"
    assert seen.invariant == found.invariant, f"{seen}\n{HINT}"


@pytest.mark.parametrize("mutation", UNFOUND, ids=lambda mutation: mutation.name)
def test_a_mistake_that_is_not_found_yet_can_be_made(mutation: Mutation) -> None:
    with mutated(mutation):
        assert mutation.name not in BY_NAME


def test_a_mistake_is_taken_back() -> None:
    mutation = BY_NAME["half of the voters are a majority"]
    with mutated(mutation):
        assert quorum.majority(4) == 2
    assert quorum.majority(4) == 3


def test_an_edit_that_fits_no_more_is_an_error() -> None:
    mutation = Mutation("none", quorum.majority, "count // 3", "count")
    with pytest.raises(ValueError, match="'count // 3' stands 0 times in majority: adapt"), mutated(mutation):
        pass
