"""The examples of the README and of the short guides work as printed."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.servers import REPOSITORY, child_environment

pytestmark = pytest.mark.long


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", (REPOSITORY / page).read_text(), re.DOTALL)


def python(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, *arguments]
    return subprocess.run(
        command, cwd=folder, env=child_environment(), capture_output=True, text=True, timeout=120, check=False
    )


def test_readme_has_its_two_commands_on_the_first_screen() -> None:
    first_screen = "\n".join((REPOSITORY / "README.md").read_text().splitlines()[:32])
    assert "pip install -q . && .venv/bin/trimaran serve\n" in first_screen
    assert "/pytest -n 3 --dist loadfile @tests/quick.txt\n" in first_screen


def test_readme_starts_a_cluster_with_the_commands_that_the_manual_tests() -> None:
    readme, manual = blocks("README.md", "sh")[-1], blocks("docs/compose.md", "sh")[0]
    assert readme == manual


def test_readme_programs_do_what_their_last_comment_says(tmp_path: Path) -> None:
    *programs, plugin = blocks("README.md", "python")
    assert len(programs) == 2
    for program in programs:
        assert python(tmp_path, "-c", program).stdout == program.rpartition("# ")[2]
    done = python(tmp_path, "-c", plugin)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.endswith(plugin.rpartition("# ends with: ")[2])


def test_documented_authorizer_passes_its_documented_tests(tmp_path: Path) -> None:
    plugin, tests = blocks("docs/plugins/authorizer.md", "python")
    (tmp_path / "teams.py").write_text(plugin)
    (tmp_path / "test_teams.py").write_text(tests)
    done = python(tmp_path, "-m", "pytest", "-p", "no:cacheprovider")
    assert done.returncode == 0, done.stdout
