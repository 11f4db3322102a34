"""No random deployment loses an archived write silently, and an orderly one loses none."""

from unittest.mock import AsyncMock

import pytest

from tests.plugins.tasks.backup.deployments import FAULTS, LATE, ORDERLY, World
from tests.system.mutations.inject import Mutation, mutated
from trimaran_backup import returning, superseded

SEEDS = range(40)
OWNERSHIP = "trimaran_backup.ownership:Ownership."


@pytest.fixture(autouse=True)
def _without_files_and_pauses(monkeypatch):
    monkeypatch.setattr(superseded, "is_intact", AsyncMock(return_value=True))
    monkeypatch.setattr(returning, "RETRY_S", 0)


def run_all(events):
    worlds = [World(seed, events) for seed in SEEDS]
    for seed, world in zip(SEEDS, worlds, strict=True):
        try:
            world.run()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise
    return worlds


@pytest.mark.parametrize("events", [ORDERLY, ORDERLY * 2 + FAULTS], ids=["orderly", "with faults"])
def test_no_archived_write_is_lost_silently(events):
    worlds = run_all(events)
    assert sum(len(each.acknowledged) for each in worlds) > 500
    assert sum(each.expired for each in worlds) > 20
    assert any("backup_displaced" in str(each.warnings) for each in worlds) == (events != ORDERLY)


@pytest.mark.parametrize("seed", [340, 503])
def test_displaced_copy_reports_the_new_folder_that_has_its_writes(seed):
    (world := World(seed, ORDERLY * 2 + FAULTS)).run()
    assert "backup_new_history" in str(world.warnings)


@pytest.mark.parametrize("events", [LATE * 3 + ORDERLY, LATE * 3 + FAULTS], ids=["orderly", "with faults"])
def test_late_standby_takes_over_only_for_a_write_and_after_a_new_one_could(events):
    assert sum(each.late_takeovers for each in run_all(events)) > 2


@pytest.mark.parametrize(
    ("function", "old", "new", "events"),
    [
        (OWNERSHIP + "contend", "0.0 if owner.has_closed else SILENCE_S", "0.0", ORDERLY),
        (OWNERSHIP + "contend", "has_waiting_write and ", "", LATE),
        (OWNERSHIP + "contend", "needed_s + YIELD_S", "needed_s", LATE),
        (OWNERSHIP + "contend", "has_waiting_write and ", "False and ", LATE),
        (OWNERSHIP + "contend", "if self.is_outdated(root)", "if False", ORDERLY),
        (OWNERSHIP + "_claim", "set(after.claims) - {claim, *root.claims}", "False", ORDERLY),
        (OWNERSHIP + "is_behind", "self.is_old_copy(root)", "False", ORDERLY),
        (
            "trimaran_backup.superseded:_has_expired",
            "old.tip.revision <= contained_revision",
            "True",
            ORDERLY * 2 + FAULTS,
        ),
    ],
)
def test_injected_bug_is_found(function, old, new, events):
    with (
        mutated(Mutation(old, function, old, new)),
        pytest.raises(AssertionError, match=r"lost|silent|expiry|forgotten|forever"),
    ):
        run_all(events)
