"""The files that macOS leaves in folders stop neither a store nor a command."""

import pytest

import trimaran
from tests.apps.cli.composed import back_up, cli, free_ports
from trimaran_server.shared_log.cache_directory import CacheDirectory


def browsed(root):
    """Gives every folder the files of the Finder and of a volume's root, and every file an AppleDouble file."""
    root.mkdir(exist_ok=True)
    for path in [root, *(each for each in root.rglob("[!.]*") if not each.is_symlink())]:
        if path != root:
            path.with_name(f"._{path.name}").write_bytes(b"\0\5\x16\7\xff")
        if path.is_dir():
            for name in (".DS_Store", "Icon\r", ".localized"):
                (path / name).write_bytes(b"\0\0\0\1Bud1\xff")
            for name in (".fseventsd", ".Spotlight-V100", ".Trashes"):
                (path / name).mkdir(exist_ok=True)
    return root


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_store_is_created_reopened_restored_and_salvaged(tmp_path, storage):
    data, wal, backup, restored, salvaged = (browsed(tmp_path / name) for name in "abcde")
    for key in ("first", "second"):
        with trimaran.open_node_blocking(data_dir=data, wal_dir=wal, backup_url=str(backup), storage=storage) as node:
            node.put(key, b"v")
        browsed(tmp_path)
    cli("check", data, "--storage", storage)
    cli("backup", "status", backup, "--verify")
    cli("snapshot", "restore", backup, "--data-dir", restored, "--storage", storage)
    cli("salvage", data, salvaged, "--storage", storage)
    for folder in (restored, salvaged):
        with trimaran.open_node_blocking(data_dir=browsed(folder), storage=storage) as node:
            assert [kv.key for kv in node.get_prefix("")] == [b"first", b"second"]


def test_cluster_directory_is_created_changed_and_restored(tmp_path):
    prod = browsed(tmp_path / "prod")
    back_up(tmp_path)
    (tmp_path / "backup").mkdir(exist_ok=True)
    cli("cluster", "init", prod, "--hosts", "127.0.0.1", "--port", free_ports(2), "--backup-url", tmp_path / "backup")
    for command, *words in (["add-user", "ada"], ["renew"], ["remove-user", "ada"], ["restore"]):
        assert "._" not in cli("cluster", command, browsed(prod), *words)
    [steps] = prod.rglob("steps.sh")
    assert "Icon" not in steps.read_text()


def test_state_cache_and_new_plugin_accept_the_folder(tmp_path):
    CacheDirectory(browsed(tmp_path)).close()
    cli("plugin", "new", "auth", "mine", "--into", tmp_path)
