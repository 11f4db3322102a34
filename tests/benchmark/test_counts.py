"""No hot path has grown by more than a tenth since its counts were recorded: instructions and calls, not seconds."""

from __future__ import annotations

import pytest

from tests.benchmark import counts


@pytest.mark.source  # compiled modules have no bytecode to count
@pytest.mark.parametrize("name", counts.WORKS)
def test_a_hot_path_matches_its_recorded_cost(name: str) -> None:
    kept = counts.recorded().get(counts.VERSION)
    if kept is None:
        pytest.skip(f"no counts of Python {counts.VERSION}: python -m tests.benchmark.counts --record")
    found = counts.measure(name)
    for what, value in found.items():
        limit = kept[name][what] * (1 + counts.GROWTH_MAX)
        assert value <= limit, (
            f"{name} takes {value} {what}, {kept[name][what]} are recorded: make it cheaper, or write down why and run "
            "python -m tests.benchmark.counts --record"
        )


def test_every_recorded_workload_is_counted() -> None:
    for kept in counts.recorded().values():
        assert set(kept) == set(counts.WORKS)


def test_a_larger_workload_has_higher_counts() -> None:
    def once() -> None:
        sum(len(str(n)) for n in range(10))

    def twice() -> None:
        once()
        once()

    for count in (counts.count_opcodes, counts.count_c_calls):
        assert count(twice) > count(once) > 0
