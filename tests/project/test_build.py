"""The tests run the build that they are meant to run, in this process and in the processes that they start."""

from __future__ import annotations

import copy
import json
import os
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import trimaran
from tests import build, servers
from trimaran.build import running_build
from trimaran.mvcc import store
from trimaran.mvcc.batch import WriteBatch
from trimaran.order import Entry, EntryKind, HardState
from trimaran_testing.storage import record

EXPECTED = os.environ.get(build.EXPECTED_VARIABLE) or ("compiled" if build.is_compiled() else "pure Python")


def assert_is_under_test(module_file: str) -> None:
    assert any(Path(module_file).is_relative_to(path) for path in build.IMPORT_PATHS), module_file
    assert module_file.endswith(".so" if EXPECTED == "compiled" else ".py")


def test_this_process_imports_the_expected_build() -> None:
    assert running_build().kind == EXPECTED
    assert_is_under_test(store.__file__)


def test_a_child_process_imports_the_expected_build(tmp_path: Path) -> None:
    code = "from trimaran.mvcc import store; print(store.__file__, end='')"
    assert_is_under_test(subprocess.check_output([sys.executable, "-c", code], text=True, cwd=tmp_path))


@pytest.mark.parametrize("may_fork", [False, True])
def test_a_server_runs_the_expected_build(may_fork: bool, tmp_path: Path) -> None:
    server = servers.trimaran(tmp_path, may_fork=may_fork)
    with servers.running(server), trimaran.connect_blocking(server.url) as client:
        client.put("key", b"value")
        assert client.get("key").value == b"value"
    events = map(json.loads, server.log_path.read_text().splitlines())
    assert [event["build"].partition(":")[0] for event in events if event["event"] == "ready"] == [EXPECTED]


def test_the_installed_build_was_made_from_this_checkout() -> None:
    if build.SITE is None:
        pytest.skip(f"{build.SITE_VARIABLE} is not set")
    stale = [
        str(source.relative_to(build.REPOSITORY))
        for folder in (build.REPOSITORY / part for part in build.IMPORT_DIRS)
        for source in folder.rglob("*.py")
        if not (installed := build.SITE / source.relative_to(folder)).exists()
        or installed.read_bytes() != source.read_bytes()
    ]
    assert not stale, f"rebuild the wheel in {build.SITE}"


def test_entries_and_records_can_be_pickled_and_copied() -> None:
    """Plugin authors develop against a checkout, and their users run the compiled classes."""
    batch = WriteBatch()
    batch.add([record(2)])
    batch.put("bucket", b"key", b"value")
    for duplicate in (copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))):
        for value in (Entry(1, 2, EntryKind.CONFIG, b"data"), HardState(1, 2, 3), record(2)):
            assert duplicate(value) == value
        assert (duplicate(batch).revisions, duplicate(batch).pairs) == (batch.revisions, batch.pairs)
