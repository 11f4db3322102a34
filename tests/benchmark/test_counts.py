"""Limits the growth of the hot paths, since their counts were recorded and since the last release."""

from __future__ import annotations

import pytest

from tests.benchmark import counts

SINCE_RECORDED_MAX = 1.05
SINCE_RELEASE_MAX = 1.10
#: Higher limits that were accepted since the last release, such as `("Put", "opcodes"): 1.13`. A release empties this.
#: A key is a workload's name up to its first comma, and the name of a count.
#: A blocking call looks up whether an async job makes it, and an enqueue is a transaction, so that it can be repeated.
ACCEPTED = {("Calling thread", "c_calls"): 1.12}


@pytest.mark.source  # compiled modules have no bytecode to count
@pytest.mark.parametrize("name", counts.NAMES)
def test_a_hot_path_matches_its_recorded_cost(name: str) -> None:
    kept = counts.recorded().get(counts.VERSION)
    if kept is None:
        pytest.skip(f"no counts of Python {counts.VERSION}: python -m tests.benchmark.counts --record")
    found = counts.measure(name)
    released = counts.recorded(counts.RELEASED).get(counts.VERSION, {}).get(name, found)
    for what, value in found.items():
        assert value <= kept[name][what] * SINCE_RECORDED_MAX, (
            f"{name} takes {value} {what}, {kept[name][what]} are recorded: make it cheaper, or write down why and run "
            "python -m tests.benchmark.counts --record"
        )
        assert value or not kept[name][what], f"the {what} of {name} are no longer counted"
        limit = ACCEPTED.get((name.partition(",")[0], what), SINCE_RELEASE_MAX)
        assert value <= released[what] * limit, f"{name} takes {value} {what}, and {released[what]} in the last release"


def test_every_recorded_workload_is_counted() -> None:
    for kept in counts.recorded().values():
        assert set(kept) == set(counts.NAMES)
    for released in counts.recorded(counts.RELEASED).values():
        assert set(released) <= set(counts.NAMES)


def test_a_larger_workload_has_higher_counts() -> None:
    def once() -> None:
        sum(len(str(n)) for n in range(10))

    def twice() -> None:
        once()
        once()

    for count in (counts.count_opcodes, counts.count_c_calls):
        assert count(twice) > count(once) > 0
