"""A failing run is found, shortened, and fails again when repeated."""

from __future__ import annotations

from functools import partial
from itertools import count

import pytest
from click.testing import CliRunner

from tests.apps.testing.sim.lying import lying
from trimaran_cli import main
from trimaran_cli import sim as command
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import RunSettings
from trimaran_testing.sim.run import run
from trimaran_testing.sim.shrink import Shrinker

THREE = RunSettings(members=3, order="raft", backup=False, asyncio=False)


def seed_with_a_crash() -> int:
    """Only a crash shows the missing writes, and one that waits for a step of the member may never happen."""
    plans = (make_plan(seed, THREE) for seed in count())
    return next(plan.seed for plan in plans if ("crash", "now") in {(each.kind, each.detail) for each in plan.faults})


@pytest.mark.long
def test_disk_that_skips_syncs_is_detected_shrunk_and_replayed() -> None:
    seed = seed_with_a_crash()
    failed = run(seed, THREE, make_disk=lying)
    assert failed.violation is not None
    shrinker = Shrinker(failed, lambda kept: run(seed, THREE, kept=kept, make_disk=lying), runs_max=12)
    short = shrinker.shrink()
    assert shrinker.runs <= 12
    assert short.violation is not None
    assert short.violation.invariant == failed.violation.invariant
    assert len(short.plan.faults) < len(failed.plan.faults)
    again = run(seed, THREE, kept=short.kept, make_disk=lying, trace=True)
    assert again.digest == short.digest
    assert str(again.violation) == str(short.violation)


@pytest.mark.long
def test_command_reports_the_violation_and_how_to_replay_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command, "run", partial(run, make_disk=lying))
    options = ["--members", "3", "--seconds", "60", "--order", "raft", "--first-seed", str(seed_with_a_crash())]
    done = CliRunner().invoke(main, ["sim", "--seeds", "2", "--shrink", "4", *options])
    assert done.exit_code == 1
    lines = done.stdout.splitlines()
    assert any(" violates an invariant: " in line for line in lines)
    told = lines[-1].removeprefix("to replay it: trimaran ")
    again = CliRunner().invoke(main, [word.strip("'") for word in told.split(" ")])
    assert again.exit_code == 1
    assert next(line for line in lines if line.startswith("digest ")) in again.stdout.splitlines()


def test_the_command_runs_seeds_in_processes_of_their_own() -> None:
    done = CliRunner().invoke(
        main, ["sim", "--seeds", "2", "--members", "1", "--seconds", "30", "--jobs", "2", "--digest"]
    )
    assert done.exit_code == 0, done.output
    alone = run(0, RunSettings(members=1, seconds=30))
    assert f"0 {alone.digest}" in done.stdout.splitlines()
    assert "2 runs: no violations in 60 simulated seconds" in done.stderr


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--replay", "faults=1"], "add its --seed"),
        (["--seed", "1", "--replay", "fault=1"], "'fault=1' is not one of faults="),
        (["--seed", "1", "--storage", "memory"], "is not persistent"),
        (["--seed", "1", "--storage", "nowhere"], "nowhere"),
    ],
)
def test_invalid_run_settings_are_refused(options: list[str], said: str) -> None:
    done = CliRunner().invoke(main, ["sim", *options])
    assert done.exit_code != 0
    assert said in done.output


def test_a_storage_plugin_is_run_on_its_files() -> None:
    done = CliRunner().invoke(main, ["sim", "--seeds", "1", "--members", "3", "--seconds", "30", "--storage", "sqlite"])
    assert done.exit_code == 0, done.output
