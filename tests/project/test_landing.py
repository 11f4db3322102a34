"""A landing tests the packages that have changed last, and their importers, as far as its time allows."""

import os
import subprocess
from pathlib import PurePosixPath

import pytest

from tests import landing
from tests.build import PACKAGES, REPOSITORY
from tests.servers import require_tool
from tests.shards import SHARDS, Rotation, read_costs

COST_S = Rotation(read_costs()).cost_s


@pytest.fixture(autouse=True)
def _in_the_repository(monkeypatch):
    monkeypatch.chdir(REPOSITORY)


def order(*changed, commit="0000003"):
    return landing.in_order(COST_S, landing.ages((age, PurePosixPath(name)) for age, name in changed), commit)


def test_changed_package_comes_before_its_importers_and_those_before_the_shard_and_the_rest():
    found = order((1, "lib/trimaran_client/locks/spare_leases.py"))
    assert sorted(found) == sorted(COST_S)
    assert found[0] == "lib-client"
    assert {"apps-host", "apps-cli", "apps-django"} <= set(found[: found.index(SHARDS[3])])
    assert "plugins-storage" in found[found.index(SHARDS[3]) :]
    assert found[-7:] == [*SHARDS[4:], *SHARDS[:3]]


def test_change_below_many_later_commits_still_counts():
    later = [(age, "docs/locks.md") for age in range(1, 150)]
    assert order(*later, (150, "plugins/auth/trimaran_policy/roles.py"))[0] == "plugins-auth"


def test_changed_test_counts_for_its_package():
    assert order((1, "tests/apps/host/shared/hosts.py"), (2, "kernel/trimaran/clock.py"))[:2] == ["apps-host", "kernel"]


def test_every_package_has_a_part():
    paths = [PurePosixPath(path.relative_to(REPOSITORY), "__init__.py") for path in PACKAGES.values()]
    assert all(map(landing.part_of, paths))


@pytest.mark.parametrize(
    ("budget_s", "chosen"),
    [(-1, ["a"]), (25, ["a", "c"]), (45, ["a", "b"]), (46, ["a", "b", SHARDS[0]]), (99, ["a", "b", SHARDS[0], "c"])],
)
def test_time_goes_to_packages_before_a_shard(budget_s, chosen):
    cost_s = {"a": 10, "b": 35, SHARDS[0]: 1, "c": 10}
    assert landing.fitting(list(cost_s), cost_s, budget_s) == chosen


@pytest.mark.long
@pytest.mark.parametrize(
    ("depth", "ages"), [(9, {"new": 0, "c": 1, "b": 2, "a": 3}), (1, {"new": 0} | dict.fromkeys("abc", 1))]
)
def test_fresh_clone_finds_all_changes_and_a_shallow_one_takes_everything_for_new(tmp_path, monkeypatch, depth, ages):
    def git(*arguments):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        subprocess.run([require_tool("git"), *identity, *arguments], cwd=tmp_path, check=True, capture_output=True)

    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    git("init")
    for name in "abc":
        (tmp_path / name).touch()
        git("add", name)
        git("commit", "-m", name)
    git("clone", f"--depth={depth}", tmp_path.as_uri(), "clone")
    (tmp_path / "clone/new").touch()
    monkeypatch.chdir(tmp_path / "clone")
    assert {str(path): age for age, path in landing.changes()} == ages
