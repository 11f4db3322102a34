"""`trimaran cluster init --from`."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.plugins.commands.composed import as_root, cli, files, read_until, started
from tests.plugins.commands.ports import free_ports
from trimaran import ConfigError, open_node_blocking, open_store_blocking
from trimaran_cli.deployment import seeding
from trimaran_settings.keywords import resolve

ENCRYPTED = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": "data.key"}}}


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cli("encryption", "add-key", "data.key")


def init(source, *flags, code=0):
    return cli("cluster", "init", "prod", "--port", free_ports(6), "--from", source, *flags, code=code)


def closed_store(**settings):
    with open_node_blocking(data_dir="old/data", **settings) as node:
        node.put("k", b"v")


@pytest.mark.parametrize("settings", [{}, {"storage": "lmdb", "wal_dir": "old/wal"}, ENCRYPTED])
def test_closed_store_is_copied_and_unchanged(settings):
    closed_store(**settings)
    before = files(Path("old"))
    assert "Copied revision 2 " in init("old/data")
    assert files(Path("old")) == before
    assert ("encrypted" in Path("prod/m3/data/format").read_text()) == (settings is ENCRYPTED)


def test_encrypted_store_without_a_record_needs_its_key():
    closed_store(**ENCRYPTED)
    Path("old/data/trimaran.settings").unlink()
    assert "--encryption-key-file" in init("old/data", code=1)
    init("old/data", "--encryption-key-file", "data.key")


def test_failure_leaves_nothing():
    closed_store(wal_dir="wal")
    shutil.rmtree("wal")
    Path("wal").mkdir()
    Path("bad.db").write_bytes(b"x" * 9000)
    for source in ("bad.db", "old", "old/data"):
        assert "cannot create the cluster" in init(source, code=1)
        assert not list(Path("prod").glob("*"))


def test_no_member_can_start_before_all_have_the_data(monkeypatch):
    async def checking(*arguments, restore=seeding.restore_state):
        for name in ("m1", "m2", "m3"):
            with pytest.raises(ConfigError, match="has not finished"):
                resolve({"config_file": f"prod/{name}/member.toml"})
        return await restore(*arguments)

    closed_store()
    monkeypatch.setattr(seeding, "restore_state", checking)
    init("old/data")


@pytest.mark.long
def test_open_store_and_its_snapshot_are_copied():
    with open_store_blocking("data", open_timeout_s=200, **ENCRYPTED) as store:
        store.put("k", b"v")
        assert "Copied revision 2 " in init("data")
        cli("snapshot", "save", "saved.db", "--endpoints", "./data", "--dial-timeout", "60s")
    shutil.rmtree("prod")
    assert "Copied revision 2 " in init("saved.db", "--hosts", "localhost")


CRASHING = """
import os, trimaran
node = trimaran.open_node_blocking(data_dir="data")
node.put("k", b"old")
node.put("k", b"new", ttl_s=9000)
os._exit(0)
"""


@pytest.mark.long
def test_cluster_has_the_keys_history_and_leases_of_a_crashed_store(tmp_path):
    subprocess.run([sys.executable, "-c", CRASHING], check=True)
    before = files(Path("data"))
    init("data")
    assert files(Path("data")) == before
    with started(tmp_path / "prod") as runner:
        read_until(runner)
        found = as_root(tmp_path / "prod", "trimaran get k; trimaran get k --rev 2; trimaran lease list")
    assert found.startswith("k\nnew\nk\nold\nfound 1 leases")
