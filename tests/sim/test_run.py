"""Whole clusters with a simulated clock: no invariant is broken, and the same seed gives the same run."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.seeds import seeds
from trimaran_cli import main
from trimaran_testing.sim.history import CallOutcome
from trimaran_testing.sim.plan import Kept, RunSettings, make_plan
from trimaran_testing.sim.run import run

RECORDED = Path(__file__).parent / "digests.txt"
#: For a longer search: `trimaran sim --seeds 1000`.
SEEDS = int(os.environ.get("TRIMARAN_SIM_SEEDS", "8"))


@pytest.mark.parametrize("seed", seeds(2, SEEDS))
def test_cluster_under_faults_has_no_violations(seed: int) -> None:
    settings = RunSettings(members=(5, 3, 4, 1)[seed % 4])
    report = run(seed, settings)
    assert report.violation is None, f"{report.violation}\ntrimaran sim --seed {seed} --members {settings.members}"
    assert any(operation.outcome is CallOutcome.OK for operation in report.history.operations)


def _digests(hash_seed: str) -> str:
    command = [sys.executable, "-m", "trimaran", "sim", "--seeds", "2", "--digest"]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout


@pytest.mark.long
def test_seed_gives_the_same_run_in_every_process() -> None:
    first = _digests("1")
    assert first == _digests("2"), "something in a run depends on hash order, on an address or on the time of day"
    assert first == RECORDED.read_text(), (
        "the runs are others than those recorded. Where a change of the kernel or the simulator explains it, record them "
        "again: trimaran sim --seeds 2 --digest > tests/sim/digests.txt"
    )


def test_replay_filter_round_trips() -> None:
    kept = Kept(faults=frozenset({0, 1, 2, 7}), clients=frozenset({1}), until_us=5_000_000)
    assert str(kept) == "faults=0-2,7;clients=1;until=5000000"
    assert Kept.parse(str(kept)) == kept
    assert Kept.parse(str(Kept())) == Kept()
    plan = make_plan(3)
    assert [fault.number for fault in plan.only(kept).faults] == [n for n in (0, 1, 2, 7) if n < len(plan.faults)]


def test_invalid_replay_filter_is_refused() -> None:
    with pytest.raises(ValueError, match="'members=3' is not one of faults="):
        Kept.parse("members=3")


@pytest.mark.parametrize(("storage", "why"), [("memory", "is not persistent"), ("nope", "no storage plugin is called")])
def test_unusable_storage_is_not_a_violation(storage: str, why: str) -> None:
    result = CliRunner().invoke(main, ["sim", "--seed", "1", "--storage", storage])
    assert result.exit_code == 1
    assert result.output.startswith("Error: ")
    assert why in result.output
