"""The programs in docs/examples run, and print what they should."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.build import PYTHONPATH
from tests.servers import REPOSITORY

pytestmark = pytest.mark.long

DOCS = REPOSITORY / "docs"

#: What each example prints, in whichever order its tasks run.
EXAMPLES = {
    "config_service.py": [
        "loaded [('greeting', 'hello'), ('port', 8080)]",
        "reloaded [('greeting', 'good day'), ('port', 9090)]",
        "reloaded [('port', 9090)]",
    ],
    "inventory.py": [
        "12 orders of 2 lamps, 8 refused, 1 left",
        "the same order sent twice takes once: 4 left, then 4",
        "as of revision 14 there was 1",
    ],
}


def run(command: list[str], folder: Path) -> str:
    environment = {**os.environ, "PYTHONPATH": PYTHONPATH}
    done = subprocess.run(
        [sys.executable, *command],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_every_example_is_run() -> None:
    # test_service.py, test_replicas.py and tests/kernel/test_kernel_alone.py run these.
    elsewhere = {"service.py", "replicas.py", "replicas_alone.py"}
    assert {path.name for path in (DOCS / "examples").glob("*.py")} == set(EXAMPLES) | elsewhere


@pytest.mark.parametrize("name", sorted(EXAMPLES))
def test_example_runs_and_prints_the_documented_output(name: str, tmp_path: Path) -> None:
    printed = run(["-W", "error", str(DOCS / "examples" / name)], tmp_path)
    assert printed.splitlines() == EXAMPLES[name]


def test_example_project_passes_its_own_tests(tmp_path: Path) -> None:
    project = DOCS / "examples" / "testing_project"
    # Hypothesis may be installed here but is not the project's, and it warns of trio's use of it.
    flags = ["-q", "-p", "no:cacheprovider", "-p", "no:hypothesispytest"]
    printed = run(["-m", "pytest", *flags, str(project)], tmp_path)
    assert "6 passed" in printed
