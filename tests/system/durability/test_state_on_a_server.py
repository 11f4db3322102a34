"""Starts, restores and offline tools with a storage backend that keeps its state outside the data directory."""

import shutil
from contextlib import closing
from dataclasses import replace

import pytest
import trio
from click.testing import CliRunner

from tests.plugins.storage import on_server as backend
from tests.plugins.storage.on_server import REMOTE, on_server
from trimaran import open_node_blocking
from trimaran.disk.datadir import read_format
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageError, StorageForeignError, StorageLockedError
from trimaran.node import NodeConfig, open_directory
from trimaran_cli.deployment.closed_store import read_closed_store
from trimaran_cli.salvage.command import salvage as salvage_command
from trimaran_cli.salvage.run import salvage
from trimaran_client.blocking.recipes import save_snapshot_blocking
from trimaran_support.swapping import beside, finish_swap
from trimaran_testing.storage import content_of
from trimaran_tools.restore import run_restore
from trimaran_tools.snapshot_file import RestoreError


@pytest.fixture
def installed(tmp_path, monkeypatch):
    info = tmp_path / "site" / "remote-1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: remote\nVersion: 1\n")
    (info / "entry_points.txt").write_text(f"[trimaran.storage]\nremote = {backend.__name__}\n")
    monkeypatch.syspath_prepend(info.parent)


def put(path, settings, value, snapshot=None):
    with open_node_blocking(data_dir=path, **settings) as node:
        node.put("k", value)
        if snapshot:
            save_snapshot_blocking(node, snapshot)


def get(path, settings):
    with open_node_blocking(data_dir=path, **settings) as node:
        return node.get("k").value


def stored(path, settings):
    with closing(open_directory(NodeConfig(data_dir=path, **settings), Plugins())) as opened:
        return content_of(opened.state.snapshot())


def test_leftover_data_of_a_backend_that_ignores_the_id_is_named_and_kept(tmp_path):
    settings, data = on_server(tmp_path / "server", database="prod"), tmp_path / "data"
    put(data, settings, b"old", tmp_path / "snapshot")
    old = data.rename(tmp_path / "old")
    leftover = "data is new, but the storage backend 'remote' has leftover data outside that directory"
    for _ in range(2):
        with pytest.raises(StorageForeignError, match=leftover):
            get(data, settings)
    shutil.rmtree(data)
    with pytest.raises(RestoreError, match=leftover):
        run_restore(tmp_path / "snapshot", NodeConfig(data_dir=data, **settings))
    assert get(old, settings) == b"old"


def test_failed_restore_names_what_it_may_have_left(tmp_path):
    def open_state(given):
        state = REMOTE.open_state(given)
        return type("Full", (), {"__getattr__": lambda _, name: fail if name == "install" else getattr(state, name)})()

    def fail(*_):
        raise StorageError("the server is full")

    put(tmp_path / "source", {}, b"v", tmp_path / "snapshot")
    settings = on_server(tmp_path / "server") | {"storage": replace(REMOTE, open_state=open_state)}
    with pytest.raises(RestoreError, match=r"the server is full.*may have left data") as raised:
        run_restore(tmp_path / "snapshot", NodeConfig(data_dir=tmp_path / "data", **settings))
    (left,) = (tmp_path / "server").iterdir()
    assert left.name in str(raised.value)


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_swap_leaves_the_id_with_the_old_store(tmp_path, has_wal_dir):
    settings, data = on_server(tmp_path / "server"), tmp_path / "data"
    put(tmp_path / "source", {}, b"restored", tmp_path / "snapshot")
    put(data, settings | ({"wal_dir": tmp_path / "wal"} if has_wal_dir else {}), b"old")
    with beside(data, "before") as (made, wal_dir):
        run_restore(tmp_path / "snapshot", NodeConfig(data_dir=made, wal_dir=wal_dir, **settings))
    aside = finish_swap(data)
    assert (get(data, settings), get(aside, settings)) == (b"restored", b"old")


def test_salvage_reads_the_source_and_gives_the_target_its_own_id(tmp_path):
    settings, source, target = on_server(tmp_path / "server"), tmp_path / "source", tmp_path / "target"
    put(source, settings, b"v")
    before = stored(source, settings)
    assert trio.run(salvage, source, NodeConfig(data_dir=target, **settings)).report.is_complete
    assert read_format(target)["id"] != read_format(source)["id"]
    assert (get(target, settings), stored(source, settings)) == (b"v", before)


def test_salvage_does_not_take_a_locked_state_for_a_lost_one(tmp_path):
    def open_state(given):
        if given.directory_id == read_format(tmp_path / "source")["id"]:
            raise StorageLockedError("another process has it")
        return REMOTE.open_state(given)

    settings = on_server(tmp_path / "server")
    put(tmp_path / "source", settings, b"v")
    config = NodeConfig(data_dir=tmp_path / "target", **settings | {"storage": replace(REMOTE, open_state=open_state)})
    with pytest.raises(Exception, match="another process has it"):
        trio.run(salvage, tmp_path / "source", config)


@pytest.mark.usefixtures("installed")
def test_salvage_takes_separate_options_for_its_source(tmp_path):
    def run(*flags):
        paths = [str(tmp_path / "source"), str(tmp_path / "target")]
        server = f"--plugin-option=storage.remote.server={tmp_path}/server"
        return CliRunner().invoke(salvage_command, [*paths, "--storage=remote", server, *flags])

    put(tmp_path / "source", on_server(tmp_path / "server", database="old"), b"v")
    refused = run("--plugin-option=storage.remote.database=old")
    assert refused.exit_code == 1
    assert "--source-plugin-option storage.remote." in refused.output
    done = run("--source-plugin-option=storage.remote.database=old", "--plugin-option=storage.remote.database=new")
    assert (done.exit_code, "damage" in done.output) == (0, False), done.output
    assert get(tmp_path / "target", on_server(tmp_path / "server", database="new")) == b"v"


@pytest.mark.usefixtures("installed")
def test_reading_a_closed_store_applies_its_log_elsewhere(tmp_path):
    server, source = tmp_path / "server", tmp_path / "source"
    settings = on_server(server)
    put(source, settings, b"first")
    shutil.copytree(server, tmp_path / "earlier")
    put(source, settings, b"only in the log")
    shutil.rmtree(server)
    (tmp_path / "earlier").rename(server)
    before = stored(source, settings)
    with read_closed_store(source, settings["plugin_options"]) as read:
        assert b"only in the log" in list(read()[1])[-1].wire
    assert stored(source, settings) == before
