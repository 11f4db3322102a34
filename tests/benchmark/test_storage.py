"""The storage benchmark measures each backend, and prints the comparison."""

from __future__ import annotations

from pathlib import Path

from tests.benchmark import storage


def test_every_storage_backend_is_measured_on_every_workload(tmp_path: Path) -> None:
    found = storage.state_rounds(tmp_path, records=2000, rounds=1)
    assert len(found) == 9
    for work, rounds in found.items():
        assert {name for name, seconds in rounds[0].items() if seconds > 0} == set(storage.STATES), work


def test_a_line_shows_the_reference_result_and_the_ratios_of_the_others() -> None:
    rounds = [{"sqlite": 2e-6, "lmdb": 1e-6}, {"sqlite": 4e-6, "lmdb": 1e-6}, {"sqlite": 6e-6, "lmdb": 4e-6}]
    assert storage.shown("work", rounds, ("sqlite", "lmdb")) == "| work | 4.0 us | 1.0 us (2.00x) |"
