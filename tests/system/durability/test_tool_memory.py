"""The memory of the offline tools grows with a store's index, not with its values."""

import os
import tracemalloc
from contextlib import closing

import pytest

from tests.plugins.tasks.backup.live import archived, archiving, cli
from trimaran.client import open_node_blocking
from trimaran.hooks.loader import Plugins
from trimaran.runtime.base.config import NodeConfig
from trimaran_backup.recovery import Target, recover
from trimaran_tools.catch_up import CatchUpDirectory, Change

pytestmark = pytest.mark.long

KEYS, VALUE_BYTES = 400, 200_000


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    """A folder with `data`, `snapshot.db` and `backup` of the same store."""
    folder = tmp_path_factory.mktemp("large")
    with open_node_blocking(data_dir=folder / "data") as node:
        for number in range(KEYS):
            node.put(b"key %d" % number, os.urandom(VALUE_BYTES))
    with archiving(folder / "data", folder / "backup") as node:
        archived(folder / "backup")
        cli("--endpoints", node.client_urls[0], "snapshot", "save", folder / "snapshot.db")
    return folder


def read_backup(made, _new):
    with recover(str(made / "backup"), Target()) as point:
        assert sum(len(wire) > VALUE_BYTES for wire in point.key_values(b"\0", b"\0")) == KEYS


def catch_up(made, new):
    cli("snapshot", "restore", made / "snapshot.db", "--data-dir", new)
    with closing(CatchUpDirectory(NodeConfig(data_dir=new), Plugins())) as directory:
        for number in range(KEYS):
            directory.append([Change(directory.revision + 1, b"key %d" % number, bytes(VALUE_BYTES), number + 2, 2)])
        directory.settle({}, directory.revision)
        assert directory.keys == KEYS


def restore_backup_and_check(made, new):
    cli("snapshot", "restore", made / "backup", "--data-dir", new)
    cli("check", new)


def status(made, _new):
    cli("snapshot", "status", made / "snapshot.db")


@pytest.mark.parametrize("tool", [read_backup, catch_up, restore_backup_and_check, status])
def test_tool_holds_only_a_small_part_of_the_values(made, tmp_path, tool):
    tracemalloc.start()
    try:
        tool(made, tmp_path / "new")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < KEYS * VALUE_BYTES / 3
