"""The text scenarios: their output is compared with their files. `pytest tests/kernel/raft --rewrite` accepts new output."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.kernel.raft.scenario import play

SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario_matches_its_expected_output(path: Path, request: pytest.FixtureRequest) -> None:
    """The behaviour that etcd-io/raft's testdata shows, in scenarios of our own."""
    played = play(path)
    if request.config.getoption("--rewrite", default=False):
        path.write_text(played)
    assert played == path.read_text()


def test_there_are_scenarios() -> None:
    assert len(SCENARIOS) >= 12
