"""`trimaran cluster restore --encryption-key-file`: it decrypts the source, and the members keep their own key."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.apps.cli.composed import cli, files
from tests.plugins.tasks.backup.live import archived, archiving
from tests.servers import free_ports
from trimaran import open_node_blocking
from trimaran.hooks.loader import Plugins
from trimaran.runtime.storage.stores import open_directory
from trimaran_cli.deployment.existing import MemberFolder

SECRET = b"a secret value"


def directory(source):
    options = {"wrapper.encrypted": {"key_file": "source.key"}}
    with open_node_blocking(data_dir=source, wrappers="encrypted", plugin_options=options) as node:
        node.put("k", SECRET)


def backup(source):
    with archiving(source.with_name("old"), source, backup_key_file="source.key") as node:
        node.put("k", SECRET)
        archived(source)


def snapshot(source):
    directory(old := source.with_name("old"))
    cli("snapshot", "save", source, "--endpoints", old, "--encryption-key-file", "source.key")


@pytest.mark.parametrize("create", [directory, backup, pytest.param(snapshot, marks=pytest.mark.long)])
def test_source_with_another_key_is_restored_under_the_key_of_the_cluster(tmp_path, monkeypatch, create):
    monkeypatch.chdir(tmp_path)
    for name in ("source.key", "wrong.key"):
        cli("encryption", "add-key", name)
    create(tmp_path / "source")
    cli("cluster", "init", "prod", "--port", free_ports(6), "--wrappers", "encrypted")
    words, before = ("cluster", "restore", "prod", "--from", "source"), files(Path("prod"))
    for flags in ((), ("--encryption-key-file", "wrong.key"), ("--encryption-key-file", "missing.key")):
        assert "key" in cli(*words, *flags, code=1).partition("Error: ")[2]
        assert files(Path("prod")) == before

    assert cli(*words, "--encryption-key-file", "source.key").count("Restored revision 2 ") == 3
    Path("source.key").unlink()
    for folder in (tmp_path / "prod" / name for name in ("m1", "m2", "m3")):
        assert SECRET not in (folder / "data/state.db").read_bytes()
        with closing(open_directory(MemberFolder(folder).config, Plugins())) as opened:
            assert SECRET in opened.state.revision(2, 0)
