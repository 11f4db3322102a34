"""Each bug in mutations.toml makes its named test fail, and the code that checks this is not fooled."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.mutations.inject import DATA, Mutation, MutationError, load, mutated
from tests.system.mutations.runner import ERROR, FAILED, PASSED, Outcomes, run_mutations
from trimaran.raft import quorum

pytestmark = [pytest.mark.long, pytest.mark.source]  # mutations edit modules that are otherwise compiled

MUTATIONS = load()
MAJORITY = "trimaran.raft.quorum:majority"


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Outcomes]:
    return run_mutations(DATA, tmp_path_factory.mktemp("mutations"))


@pytest.mark.parametrize("name", MUTATIONS)
def test_the_named_test_passes_without_the_bug_and_fails_with_it(name: str, outcomes: dict[str, Outcomes]) -> None:
    without_bug, with_bug = outcomes[name]
    assert without_bug.kind == PASSED, without_bug.details
    assert with_bug.kind == FAILED, with_bug.details or f"{MUTATIONS[name].test} does not detect the bug"


@pytest.mark.parametrize("function", [quorum.majority, MAJORITY], ids=["function", "name"])
def test_a_mutation_is_reverted_after_its_block(function) -> None:
    with mutated(Mutation("half", function, " + 1", "")):
        assert quorum.majority(4) == 2
    assert quorum.majority(4) == 3


@pytest.mark.parametrize(
    ("function", "old", "new", "message"),
    [
        (MAJORITY, "count // 3", "count", "'count // 3' occurs 0 times in majority, expected once"),
        (MAJORITY, "count", "0", r"'count' occurs \d times in majority, expected once"),
        (MAJORITY, " + 1", " +", "the edited source is invalid"),
        ("trimaran.raft.quorum:minority", "", "", "cannot find trimaran.raft.quorum:minority"),
        ("builtins:len", "", "", "is not a Python function"),
    ],
)
def test_a_mutation_that_does_not_fit_the_source_is_an_error(function: str, old: str, new: str, message: str) -> None:
    with pytest.raises(MutationError, match=f"^stale: .*{message}"), mutated(Mutation("stale", function, old, new)):
        pass


def write_data(path: Path, tests: list[str]) -> Path:
    """A data file with the same bug once for each test, named after the test."""
    fields = f'function = "{MAJORITY}"\nold = " + 1"\nnew = ""\n'
    path.write_text("".join(f'[[mutation]]\nname = "{test}"\ntest = "{test}"\n{fields}' for test in tests))
    return path


def test_a_duplicate_name_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(MutationError, match="two mutations named 'twice'"):
        load(write_data(tmp_path / "data.toml", ["twice", "twice"]))


SAMPLES = """
import os, threading
import pytest
from trimaran.raft.quorum import majority

def test_detects(): assert majority(4) == 3
def test_misses(): assert majority(4)
def test_always_fails(): assert not majority(4)
def test_raises(): 1 / (majority(4) - 2)
def test_skips(): majority(4) == 3 or pytest.skip()
def test_exits(): majority(4) == 3 or os._exit(0)
@pytest.mark.timeout(1)
def test_hangs(): majority(4) == 3 or threading.Event().wait()
@pytest.fixture
def checked(): assert majority(4) == 3
def test_fixture(checked): pass
@pytest.mark.long
def test_long(): assert majority(4) == 3
"""


def test_only_a_failed_assertion_in_a_quick_test_counts_as_detection(tmp_path: Path) -> None:
    expected = {
        "test_samples.py::test_detects": (PASSED, FAILED),
        "test_samples.py::test_misses": (PASSED, PASSED),
        "test_samples.py::test_always_fails": (FAILED, FAILED),
        "test_samples.py::test_raises": (PASSED, ERROR),
        "test_samples.py::test_skips": (PASSED, ERROR),
        "test_samples.py::test_exits": (PASSED, ERROR),
        "test_samples.py::test_hangs": (PASSED, ERROR),
        "test_samples.py::test_fixture": (PASSED, ERROR),
        "test_samples.py::test_long": (ERROR, ERROR),
        "test_samples.py::test_missing": (ERROR, ERROR),
        "test_broken.py::test_any": (ERROR, ERROR),
        "test_missing.py::test_any": (ERROR, ERROR),
    }
    (tmp_path / "test_samples.py").write_text(SAMPLES)
    (tmp_path / "test_broken.py").write_text("import no_such_module\n")
    found = run_mutations(write_data(tmp_path / "data.toml", list(expected)), tmp_path, root=tmp_path)
    assert {name: (pair.without_bug.kind, pair.with_bug.kind) for name, pair in found.items()} == expected
