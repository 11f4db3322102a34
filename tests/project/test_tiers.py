"""What the landing run must have, and that the steps of `.ci/run` leave no test out."""

import json
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests import tiers
from tests.build import REPOSITORY

pytestmark = [pytest.mark.long, pytest.mark.source]  # the compiled build does not collect every test

COLLECT = """
import json, pathlib, sys
import pytest

class Listing:
    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items):
        from tests import tiers  # only now, because pytest must be the first to import a plugin
        collected = list(items)
        yield
        landing = set(items)
        rows = [
            {
                "id": item.nodeid,
                "name": item.originalname,
                "lands": item in landing,
                "step": tiers.step_of(item),
                "is_contract": tiers.is_contract(item),
            }
            for item in collected
        ]
        pathlib.Path(sys.argv[1]).write_text(json.dumps(rows))

sys.exit(pytest.main(["--landing", "--collect-only", "-qq"], plugins=[Listing()]))
"""


@pytest.fixture(scope="module")
def suite(tmp_path_factory):
    listing = tmp_path_factory.mktemp("tiers") / "tests.json"
    command = [sys.executable, "-c", COLLECT, listing]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return [SimpleNamespace(**row) for row in json.loads(listing.read_text())]


def within(suite, parent):
    found = [test for test in suite if tiers.is_within(test.id, parent)]
    assert found, f"there is no test in {parent}"
    return found


def test_every_promise_has_its_test_in_the_landing_run(suite):
    assert tiers.promised_tests()
    assert not tiers.promised_tests() - {test.name for test in suite if test.lands}


@pytest.mark.parametrize("folder", [tiers.KERNEL, "tests/compatibility/released"])
def test_whole_folder_is_in_the_landing_run(suite, folder):
    assert not [test.id for test in within(suite, folder) if not test.lands]


def test_quick_tier_has_the_short_tests_of_the_kernel():
    assert {"-m=not long", tiers.KERNEL} <= set((REPOSITORY / "tests/quick.txt").read_text().splitlines())


def test_contract_suites_are_in_the_landing_run(suite):
    contracts = [test for test in suite if test.is_contract]
    assert contracts
    assert not [test.id for test in contracts if not test.lands]


def test_landing_run_has_a_hundred_simulator_seeds(suite):
    seeds = within(suite, f"{tiers.SIMULATOR}/test_run.py::test_cluster_under_faults_has_no_violations")
    assert sum(test.lands for test in seeds) >= 100


def test_listed_tests_exist(suite):
    for parent in (*dict(tiers.amendments()), *tiers.CLUSTERS):
        within(suite, parent)


def test_each_step_collects_the_files_of_its_tests(suite):
    files = {(test.step, REPOSITORY / test.id.partition("::")[0]) for test in suite}
    assert not [(step, file) for step, file in files if not tiers.may_have_tests(step, file)]


def test_every_step_is_run():
    assert sorted(re.findall(r"^  step (\w+)", (REPOSITORY / ".ci/run").read_text(), re.MULTILINE)) == sorted(
        tiers.STEPS
    )


@pytest.mark.parametrize(
    ("parent", "expected"),
    [
        ("tests/a", True),
        ("tests/a/test_b.py", True),
        ("tests/a/test_b.py::test_cd", True),
        ("tests/a/test_b.py::test_cd[1]", True),
        ("tests/a/test_b.py::test_c", False),
        ("tests/a/test_b.py::test_cd[2]", False),
        ("tests/a/test", False),
    ],
)
def test_listed_name_matches_only_whole_parts_of_a_node_id(parent, expected):
    assert tiers.is_within("tests/a/test_b.py::test_cd[1]", parent) == expected
