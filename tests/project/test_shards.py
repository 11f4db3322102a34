"""The rules that put each case in a part, and the recorded costs."""

import re
from collections import Counter

import pytest

from tests.build import REPOSITORY
from tests.selection import promised_names
from tests.shards import ALWAYS, CHEAP_S, PIECE_S, SHARDS, Cost, Rotation, read_costs, write_costs

SHORT, LONG, PROMISED = "test_short", "test_long", "test_promised"
CHEAP, EXPENSIVE = Cost(CHEAP_S, 0.0, 60), Cost(PIECE_S, 0.0, 60)


def parts(file, cost, cases):
    return Rotation({} if cost is None else {file: cost}).parts(file, cases, {PROMISED})


@pytest.mark.parametrize(
    ("file", "cost"),
    [
        ("tests/lib/client/test_cheap.py", CHEAP),
        ("tests/system/test_cheap.py", CHEAP),
        ("tests/system/test_new.py", None),
        ("tests/compatibility/released/test_stored_data.py", EXPENSIVE),
        ("tests/project/test_build.py", EXPENSIVE),
        ("tests/project/test_layering.py", EXPENSIVE),
        ("tests/project/manual/test_links.py", EXPENSIVE),
        ("tests/project/manual/test_reference.py", EXPENSIVE),
    ],
)
def test_whole_file_always_runs(file, cost):
    assert parts(file, cost, [SHORT, LONG]) == [ALWAYS, ALWAYS]


def test_expensive_file_is_in_one_shard_except_for_one_case_of_a_promised_test():
    found = parts("tests/test_a.py", EXPENSIVE, [SHORT, PROMISED, PROMISED, LONG])
    assert found == [SHARDS[0], ALWAYS, SHARDS[0], SHARDS[0]]


@pytest.mark.parametrize(
    ("folder", "part"),
    [
        ("kernel/raft", "kernel"),
        ("lib/client/recipes", "lib-client"),
        ("plugins/auth", "plugins-auth"),
        ("system/durability", "lib-tools"),
    ],
)
def test_expensive_file_of_a_package_is_in_that_packages_part(folder, part):
    found = parts(f"tests/{folder}/test_a.py", Cost(9 * PIECE_S, 0.0, 60), [SHORT, PROMISED, LONG])
    assert found == [part, ALWAYS, part]


@pytest.mark.parametrize(("pieces", "shards"), [(3, 3), (100, len(SHARDS))])
def test_very_expensive_file_is_divided_into_equal_blocks(pieces, shards):
    found = parts("tests/test_a.py", Cost(pieces * PIECE_S, 0.0, 60), [LONG] * 48)
    assert found == [shard for shard in SHARDS[:shards] for _ in range(48 // shards)]


def test_tests_without_parameters_are_divided_too():
    found = parts("tests/test_a.py", Cost(2 * PIECE_S, 0.0, 60), [f"test_{name}" for name in "abcd"])
    assert Counter(found) == dict.fromkeys(SHARDS[:2], 2)


def test_file_is_not_divided_among_more_shards_than_it_has_cases():
    assert len(Rotation({"tests/test_a.py": Cost(5 * PIECE_S, 0.0, 2)}).parts_of["tests/test_a.py"]) == 2


def test_shards_do_not_depend_on_the_order_of_the_record():
    costs = {f"tests/test_{number}.py": EXPENSIVE for number in range(30)}
    assert Rotation(costs).parts_of == Rotation(dict(reversed(costs.items()))).parts_of


def test_costs_round_trip(tmp_path):
    costs = {"tests/test_b.py": Cost(1234.5, 0.5, 60), "tests/test_a.py": CHEAP}
    write_costs(costs, tmp_path / "costs.txt")
    assert read_costs(tmp_path / "costs.txt") == costs


def test_recorded_shards_cost_the_same():
    cost_s = [Rotation(read_costs()).cost_s[shard] for shard in SHARDS]
    assert max(cost_s) < 1.05 * min(cost_s)


def test_recorded_files_exist():
    assert not [file for file in read_costs() if not (REPOSITORY / file).is_file()], "run `pytest --record-costs`"


# test_selection.py checks the next two by collecting every case, which is too expensive for each landing.


def test_promised_tests_exist():
    folders = (REPOSITORY / "tests", REPOSITORY / "apps/trimaran_testing")
    text = "".join(path.read_text() for folder in folders for path in folder.rglob("*.py"))
    assert not promised_names().difference(re.findall(r"def (test_\w+)", text))


def test_only_test_modules_have_the_markers_of_steps():
    helpers = [path for path in REPOSITORY.glob("tests/**/*.py") if not path.match("test_*.py")]
    assert not [path for path in helpers if re.search(r"(?<!`)pytest\.mark\.(source|cluster)", path.read_text())]
