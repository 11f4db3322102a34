"""The parts and steps of `.ci/run` together have each case of the real suite once, and a landing has what it must."""

import json
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests import selection
from tests.build import REPOSITORY
from tests.shards import ALWAYS, SHARDS

pytestmark = [pytest.mark.long, pytest.mark.source]  # the compiled build does not collect every test

COLLECT = """
import json, pathlib, sys
import pytest

class Listing:
    def pytest_collection_finish(self, session):
        from tests import selection  # only now, because pytest must be the first to import a plugin
        rows = [
            {
                "id": item.nodeid,
                "name": item.originalname,
                "part": item.stash[selection.PART],
                "step": selection.step_of(item),
            }
            for item in session.items
        ]
        pathlib.Path(sys.argv[1]).write_text(json.dumps(rows))

sys.exit(pytest.main([*sys.argv[2:], "--collect-only", "-qq"], plugins=[Listing()]))
"""


def collect(folder, *options):
    command = [sys.executable, "-c", COLLECT, folder / "tests.json", *options]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return [SimpleNamespace(**row) for row in json.loads((folder / "tests.json").read_text())]


@pytest.fixture(scope="module")
def suite(tmp_path_factory):
    return collect(
        tmp_path_factory.mktemp("suite"), *(f"--part={part}" for part in (ALWAYS, *selection.rotation().cost_s))
    )


def within(suite, prefix):
    found = [test for test in suite if test.id.startswith(prefix)]
    assert found, f"there is no test in {prefix}"
    return found


def test_every_file_has_a_case_in_some_part(suite):
    files = {path.relative_to(REPOSITORY).as_posix() for path in REPOSITORY.glob("tests/**/test_*.py")}
    assert {test.id.partition("::")[0] for test in suite} == files


def test_every_promise_has_a_case_in_each_landing(suite):
    assert selection.promised_names()
    assert not selection.promised_names() - {test.name for test in suite if test.part == ALWAYS}


def test_released_surface_and_data_are_in_each_landing(suite):
    assert {test.part for test in within(suite, "tests/compatibility/released/")} == {ALWAYS}


def test_part_of_a_package_has_all_that_always_lacks(suite):
    assert {test.part for test in within(suite, "tests/lib/client/")} == {ALWAYS, "lib-client"}


def test_rounds_of_the_soak_test_are_divided_among_the_shards(suite):
    assert len({test.part for test in within(suite, "tests/system/soak/")}) > 1


def test_each_run_collects_the_files_of_its_cases(suite):
    files = {(REPOSITORY / test.id.partition("::")[0], test.part, test.step) for test in suite}
    assert not [(file, part) for file, part, step in files if not selection.may_have_tests(file, [part], step)]


@pytest.mark.parametrize("step", selection.STEPS)
def test_step_of_one_shard_selects_exactly_its_cases(suite, step, tmp_path):
    expected = [test.id for test in suite if (test.part, test.step) == (SHARDS[3], step)]
    assert sorted(test.id for test in collect(tmp_path, "--part", SHARDS[3], "--step", step)) == sorted(expected)


def test_every_step_is_run():
    steps = re.findall(r"^  step (\w+)", (REPOSITORY / ".ci/run").read_text(), re.MULTILINE)
    assert sorted(steps) == sorted(selection.STEPS)
