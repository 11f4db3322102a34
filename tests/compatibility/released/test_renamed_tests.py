"""A plugin's test module that uses the released names of contract tests runs the same tests as before."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

import trimaran_testing
from trimaran_testing.renamed import RENAMED

OLD, NEW = "test_large_entries_come_back_whole", "test_large_entries_are_read_back_intact"
MODULE = f"""
import pytest
from trimaran_memory import MemoryDisk, MemoryLog
from trimaran_testing import LogStoreContract

class Suite(LogStoreContract):
    disks = {{}}
    def open(self, path):
        return MemoryLog(self.disks.setdefault(path, MemoryDisk()).log)

class TestPlain(Suite): pass

class TestOverridden(Suite):
    def {OLD}(self, tmp_path):
        super().{OLD}(tmp_path)

class TestInherited(TestOverridden): pass

class TestRemoved(Suite):
    {OLD} = None

class Skips:
    @pytest.mark.skip
    def {OLD}(self): pass

class TestMixedIn(Skips, Suite): pass

class TestMarked(Suite):
    @pytest.mark.xfail
    def {OLD}(self, tmp_path):
        Suite.{OLD}(self, tmp_path)
"""


def outcomes(folder, *arguments):
    (folder / "test_it.py").write_text(MODULE)
    command = [sys.executable, "-m", "pytest", "-v", "-p", "no:cacheprovider", *arguments]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
    return set(re.findall(r"^test_it\.py::(\w+)::(\w+) .*?([A-Z]{5,})", done.stdout, re.MULTILINE))


def test_subclass_that_defines_an_old_name_replaces_the_test(tmp_path):
    assert outcomes(tmp_path, "-k", "large_entries") == {
        ("TestPlain", NEW, "PASSED"),
        ("TestOverridden", OLD, "PASSED"),
        ("TestInherited", OLD, "PASSED"),
        ("TestMixedIn", OLD, "SKIPPED"),
        ("TestMarked", OLD, "XPASS"),
    }


@pytest.mark.parametrize(
    "arguments",
    [
        ["-k", f"TestPlain and large and not {OLD}"],
        ["-k", "TestPlain and large", "--deselect", f"test_it.py::TestPlain::{OLD}"],
    ],
)
def test_old_name_deselects_the_test(tmp_path, arguments):
    assert outcomes(tmp_path, *arguments) == {("TestPlain", "test_numbers_may_be_large", "PASSED")}


def test_every_old_name_is_an_alias_in_some_suite():
    suites = [getattr(trimaran_testing, name) for name in trimaran_testing.__all__ if name.endswith("Contract")]
    for old, new in RENAMED.items():
        owners = [suite for suite in suites if hasattr(suite, new)]
        assert owners, new
        assert all(getattr(suite, old) is getattr(suite, new) for suite in owners)
