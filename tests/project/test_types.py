"""The source passes the type checker for other platforms and Pythons too. `.ci/run lint` checks it for this one."""

import os
import subprocess
import sys

import pytest

from tests.build import IMPORT_DIRS, REPOSITORY

pytestmark = pytest.mark.long

OPTIONS = {
    "macos": ["--platform", "darwin"],
    "windows": ["@tests/platforms/mypy-windows.txt"],
    "python-3.14": ["--python-version", "3.14"],  # a type error there would leave its wheel uncompiled
}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("target", OPTIONS)
def test_source_has_no_type_errors(target, tmp_path, monkeypatch):
    pytest.importorskip("mypy")
    monkeypatch.delenv("PYTHONPATH")  # mypy would take the source for installed packages
    monkeypatch.setenv("MYPYPATH", os.pathsep.join(IMPORT_DIRS))  # for the modules that a list of files imports
    command = [sys.executable, "-m", "mypy", "--cache-dir", tmp_path, *OPTIONS[target]]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
