"""Whole clusters with a simulated clock: no invariant is broken, and the same seed gives the same run."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from itertools import count, islice

import pytest
import trio
from click.testing import CliRunner

from tests.build import REPOSITORY
from tests.seeds import seeds
from trimaran_cli import main
from trimaran_testing.sim.history import CallOutcome
from trimaran_testing.sim.known_faults import KNOWN_FAULTS
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import DESTINATION_FAULTS, MALFORMED, SHARED_LOG, Kept, RunSettings
from trimaran_testing.sim.run import run
from trimaran_testing.sim.storage_faults import CALLS
from trimaran_testing.sim.wrong_bytes import CHANGES

#: For a longer search: `trimaran sim --seeds 1000`.
SEEDS = int(os.environ.get("TRIMARAN_SIM_SEEDS", "100"))
#: Three times the longest retention of a backup, which counts only the time in which its task runs.
EXPIRY_S = 45
DAMAGE = {"wrong bytes", "older state", "older data", "malformed log", "divergence"}


def settings_of(seed: int) -> RunSettings:
    return RunSettings(members=(5, 3, 4, 1)[seed % 4])


@pytest.mark.parametrize("uses_asyncio", [False, True])
def test_first_hundred_seeds_run_recipes_under_each_library(uses_asyncio: bool) -> None:
    drawn = [make_plan(seed, settings_of(seed)).settings for seed in range(100)]
    assert sum(each.recipes and each.asyncio == uses_asyncio for each in drawn) >= 12


@pytest.mark.parametrize("seed", seeds(2, SEEDS))
def test_cluster_under_faults_has_no_violations(seed: int) -> None:
    settings = settings_of(seed)
    report = run(seed, settings)
    assert report.violation is None, f"{report.violation}\ntrimaran sim --seed {seed} --members {settings.members}"
    outcomes = [*(each.outcome.value for each in report.history.operations), *(result for _, result in report.calls)]
    assert CallOutcome.OK.value in outcomes


def _digests(hash_seed: str, clients: str) -> str:
    command = [sys.executable, "-m", "trimaran", "sim", "--seeds", "4", "--members", "3", "--digest", *clients.split()]
    environment = os.environ | {"PYTHONHASHSEED": hash_seed}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout


@pytest.mark.long
@pytest.mark.parametrize("clients", ["--recipes --no-asyncio", "--no-recipes", "--asyncio --members 1 --seconds 36"])
def test_seed_gives_the_same_run_in_every_process(clients: str) -> None:
    """It must not depend on hash order, on an address or on the time of day."""
    assert _digests("1", clients) == _digests("2", clients)


def seed_with_every_feature(order: str) -> int:
    def has_all(seed: int) -> bool:
        plan = make_plan(seed, RunSettings(3, EXPIRY_S, order=order))
        if order == SHARED_LOG and any(fault.kind == "outage" for fault in plan.faults):
            return False  # the backup's task would not run for long enough
        features = plan.features
        return features.encrypted and features.auth and features.policy and features.audit and features.compaction

    return next(filter(has_all, count()))


@pytest.mark.parametrize(
    ("order", "recipes", "uses_asyncio"),
    [("raft", False, False), ("raft", True, False), ("raft", True, True), (SHARED_LOG, False, False)],
)
def test_run_with_every_feature_replays_exactly_and_uses_no_thread(order, recipes, uses_asyncio, monkeypatch) -> None:
    monkeypatch.delattr(threading.Thread, "start")
    monkeypatch.delattr(trio.to_thread, "run_sync")
    seed = seed_with_every_feature(order)
    settings = RunSettings(3, EXPIRY_S, order=order, backup=True, recipes=recipes, asyncio=uses_asyncio)
    first, second = (run(seed, settings, trace=traced) for traced in (True, False))
    assert first.violation is None
    assert first.digest == second.digest
    for event in ("policy_loaded", "AuthEnable", "guarded write" if recipes else "backup_expired"):
        assert any(event in line for line in first.trace), event


def test_seeds_draw_every_kind_of_replication() -> None:
    drawn = [make_plan(seed).settings for seed in range(50)]
    assert {(each.order, each.auto_join) for each in drawn} == {("raft", False), ("raft", True), (SHARED_LOG, False)}


def test_seeds_draw_every_storage_fault() -> None:
    faults = [fault for seed in range(300) for fault in make_plan(seed, RunSettings(3)).faults]
    assert {each.detail.split()[0] for each in faults if each.kind == "storage error"} == set(CALLS)
    assert {each.detail for each in faults if each.kind == "wrong bytes"} == {*CHANGES, MALFORMED}
    assert {each.kind for each in faults} >= DAMAGE
    assert {each.detail for each in faults if each.kind == "destination"} == set(DESTINATION_FAULTS)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "event"),
    [
        ("wrong bytes", "repair_finished"),
        ("older state", "repair_finished"),
        ("divergence", "members_differ"),
        ("older data", "data_lost"),
        ("malformed log", "loses its volume"),
    ],
)
def test_damage_is_noticed(kind: str, event: str) -> None:
    """A fault does nothing if the fault model forbids it, so this tries several seeds."""
    settings = RunSettings(3, 30, order="raft", backup=False, recipes=False)

    def has_only_this_damage(seed: int) -> bool:
        plan = make_plan(seed, settings)
        # An older state needs no repair while the log has all later entries.
        truncates = kind != "older state" or plan.weather.config.snapshot_count <= 5
        return truncates and {fault.kind for fault in plan.faults} & DAMAGE == {kind}

    for seed in islice(filter(has_only_this_damage, count()), 10):
        report = run(seed, settings, trace=True)
        assert report.violation is None, f"seed {seed}: {report.violation}"
        if any(event in line for line in report.trace):
            return
    pytest.fail(f"no run has the event {event}")


def test_replay_filter_round_trips() -> None:
    kept = Kept(faults=frozenset({0, 1, 2, 7}), clients=frozenset({1}), until_us=5_000_000)
    assert str(kept) == "faults=0-2,7;clients=1;until=5000000"
    assert Kept.parse(str(kept)) == kept
    assert Kept.parse(str(Kept())) == Kept()
    plan = make_plan(3)
    assert [fault.number for fault in plan.only(kept).faults] == [n for n in (0, 1, 2, 7) if n < len(plan.faults)]


def test_invalid_fault_name_is_refused() -> None:
    result = CliRunner().invoke(main, ["sim", "--known-fault", "nope"])
    assert result.exit_code == 1
    assert "unknown fault 'nope'" in result.output


def test_release_has_no_known_fault() -> None:
    newest = next(line for line in (REPOSITORY / "CHANGELOG.md").read_text().splitlines() if line.startswith("## "))
    assert "unreleased" in newest.lower() or not KNOWN_FAULTS


def test_invalid_replay_filter_is_refused() -> None:
    with pytest.raises(ValueError, match="'members=3' is not one of faults="):
        Kept.parse("members=3")


@pytest.mark.parametrize(("storage", "why"), [("memory", "is not persistent"), ("nope", "no storage plugin is called")])
def test_unusable_storage_is_not_a_violation(storage: str, why: str) -> None:
    result = CliRunner().invoke(main, ["sim", "--seed", "1", "--storage", storage])
    assert result.exit_code == 1
    assert result.output.startswith("Error: ")
    assert why in result.output
