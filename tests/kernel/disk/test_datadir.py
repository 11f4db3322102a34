"""Only one process at a time can use a data directory, and only trimaran's own directories are accepted."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from trimaran.disk.datadir import UNFINISHED_PREFIX, hold_unused, open_data_dir
from trimaran.hooks.storage import StorageError, StorageForeignError, StorageLockedError


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


def test_a_new_directory_and_its_files_are_private(tmp_path: Path) -> None:
    """The directory has mode 0700, files have 0600."""
    path = tmp_path / "a" / "b"
    with open_data_dir(path) as data_dir:
        assert mode(path) == 0o700
        assert not data_dir.open_to_others
        assert {name: mode(path / name) for name in os.listdir(path)} == {"format": 0o600, "lock": 0o600}


def test_an_existing_directory_is_made_private(tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    with open_data_dir(tmp_path):
        assert mode(tmp_path) == 0o700


def test_a_second_open_is_refused_and_names_the_lock_holder(tmp_path: Path) -> None:
    with open_data_dir(tmp_path), pytest.raises(StorageLockedError, match="already open in this process"):
        open_data_dir(tmp_path)


def test_another_process_is_refused_until_the_first_one_exits(tmp_path: Path) -> None:
    code = """if True:
        import pathlib, sys
        from trimaran.disk.datadir import open_data_dir
        open_data_dir(pathlib.Path(sys.argv[1]))
        print("held", flush=True)
        sys.stdin.read()
    """
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    with subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"held\n"
        with pytest.raises(StorageLockedError, match=f"process {holder.pid}: .*open_store"):
            open_data_dir(tmp_path)
        # The process was killed and could not clean up: the kernel releases the lock.
        holder.kill()
    open_data_dir(tmp_path).close()


def test_close_releases_the_directory_and_may_be_repeated(tmp_path: Path) -> None:
    first = open_data_dir(tmp_path)
    first.close()
    second = open_data_dir(tmp_path)
    first.close()
    with pytest.raises(StorageLockedError):
        open_data_dir(tmp_path)
    second.close()


def test_unrelated_files_are_left_alone_and_not_taken_for_stores(tmp_path: Path) -> None:
    (tmp_path / "data" / "backups").mkdir(parents=True)
    (tmp_path / "data" / "new member\nenvs").write_text("mine")
    (tmp_path / "data").chmod(0o755)
    open_data_dir(tmp_path / "data").close()
    with open_data_dir(tmp_path / "data") as data_dir:
        data_dir.claim(log="segments", state="sqlite", wrappers=["encrypted"])
        assert data_dir.log_dir(tmp_path / "wal").resolve() == tmp_path / "wal"
        assert data_dir.open_to_others
    with open_data_dir(tmp_path / "data") as data_dir, pytest.raises(StorageForeignError, match="storage 'sqlite'"):
        data_dir.claim(log="segments", state="lmdb")
    assert (tmp_path / "data" / "new member\nenvs").read_text() == "mine"
    assert mode(tmp_path / "data") == 0o755


@pytest.mark.parametrize("part", ["snap", "wal"])
def test_an_etcd_data_directory_is_refused_with_migration_advice(part: str, tmp_path: Path) -> None:
    (tmp_path / "member" / part).mkdir(parents=True)
    with pytest.raises(
        StorageForeignError, match=r"is an etcd data directory .*`trimaran migrate`.*`trimaran snapshot restore`"
    ):
        open_data_dir(tmp_path)
    assert os.listdir(tmp_path) == ["member"]


def test_a_fresh_volume_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    open_data_dir(tmp_path).close()


@pytest.mark.parametrize("name", [".keep", ".gitkeep", ".gitignore", ".placeholder", "nacl.key"])
def test_a_placeholder_file_leaves_the_directory_unused(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_bytes(b"")
    with open_data_dir(tmp_path) as data_dir:
        data_dir.claim(log="segments", state="sqlite")
    assert (tmp_path / "format").read_text().splitlines()[2:] == ["log segments", "state sqlite"]
    assert (tmp_path / name).exists()


@pytest.mark.parametrize("name", ["member", "log", "log.db", "state.db", "state.db-wal", "state-1.mdb"])
def test_data_without_a_format_file_is_refused(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_bytes(b"")
    with pytest.raises(StorageForeignError, match=f"contains '{name}'"):
        open_data_dir(tmp_path)
    assert os.listdir(tmp_path) == [name]


def made_of_files(directory: Path) -> dict[str, bytes]:
    """Fill a data directory as two stores would; return {name: content}."""
    with open_data_dir(directory) as data_dir:
        data_dir.claim(log="segments", state="sqlite")
    (directory / "log").mkdir()
    (directory / "log" / "1.seg").write_bytes(b"entries")
    (directory / "state.db").write_bytes(b"state")
    return files(directory)


def files(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_a_crash_while_a_directory_is_filled_leaves_it_refused_or_complete(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target, copies, rename = tmp_path / "volume", tmp_path / "copies", os.rename
    (target / "lost+found").mkdir(parents=True)
    whole = made_of_files(target / f"{UNFINISHED_PREFIX}restore" / "data")

    def renamed(old: Path, new: Path) -> None:
        shutil.copytree(target, copies / f"{len(os.listdir(copies))}")
        rename(old, new)

    copies.mkdir()
    shutil.copytree(target, copies / "0")
    with pytest.raises(StorageForeignError, match="a running or interrupted restore or migration"):
        hold_unused(target)
    rename(target / f"{UNFINISHED_PREFIX}restore", tmp_path / "aside")
    with hold_unused(target) as held:
        rename(tmp_path / "aside", target / f"{UNFINISHED_PREFIX}restore")
        monkeypatch.setattr(os, "rename", renamed)
        held.adopt(target / f"{UNFINISHED_PREFIX}restore" / "data")
        monkeypatch.undo()
        with pytest.raises(StorageLockedError):
            open_data_dir(target)
    for copy in copies.iterdir():
        with pytest.raises(StorageForeignError, match="empty the directory and try again"):
            open_data_dir(copy)
    assert len(os.listdir(copies)) == 4, "as it was, and before each of log, state.db and format"
    shutil.rmtree(target / f"{UNFINISHED_PREFIX}restore")
    assert files(target) == whole
    open_data_dir(target).close()


def test_a_directory_that_is_in_use_is_not_locked_as_unused(tmp_path: Path) -> None:
    open_data_dir(tmp_path).close()
    with pytest.raises(StorageForeignError, match="is already a trimaran data directory"):
        hold_unused(tmp_path)


def test_a_crash_during_directory_setup_is_recoverable(tmp_path: Path) -> None:
    (tmp_path / "lock").write_bytes(b"")
    (tmp_path / "format.new").write_bytes(b"trimaran da")
    open_data_dir(tmp_path).close()
    (tmp_path / "state.db").write_bytes(b"")
    open_data_dir(tmp_path).close()


@pytest.mark.parametrize("text", ["", "something else 1\n", "trimaran data directory one\n", "\xff\n"])
def test_an_invalid_format_file_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "format").write_text(text, encoding="latin-1")
    with pytest.raises(StorageForeignError, match="not written by trimaran"):
        open_data_dir(tmp_path)
    assert os.listdir(tmp_path) == ["format"]


def test_a_newer_format_is_refused(tmp_path: Path) -> None:
    (tmp_path / "format").write_text("trimaran data directory 4\n")
    with pytest.raises(StorageForeignError, match="format 4"):
        open_data_dir(tmp_path)


def test_a_path_that_is_a_file_is_a_storage_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(StorageError, match="cannot be used"):
        open_data_dir(tmp_path / "file")


def test_a_directory_is_bound_to_the_plugins_that_wrote_it(tmp_path: Path) -> None:
    with open_data_dir(tmp_path) as data_dir:
        data_dir.claim(log="segments", state="sqlite")
        data_dir.claim(log="segments", state="sqlite")
    with open_data_dir(tmp_path) as data_dir:
        with pytest.raises(StorageForeignError, match="log written by storage 'segments', not 'sqlite'"):
            data_dir.claim(log="sqlite", state="sqlite")
        data_dir.claim(log="segments", state="sqlite")


def test_a_used_directory_without_recorded_plugins_is_left_unchanged(tmp_path: Path) -> None:
    """An older release wrote it, without the stores' names. If the start fails later, nothing may have changed."""
    with open_data_dir(tmp_path) as data_dir:
        (tmp_path / "state.db").write_bytes(b"")
        before = (tmp_path / "format").read_bytes()
        data_dir.claim(log="segments", state="sqlite")
        assert (tmp_path / "format").read_bytes() == before


def test_a_refused_claim_changes_nothing(tmp_path: Path) -> None:
    with open_data_dir(tmp_path) as data_dir:
        data_dir.claim(log="segments", state="sqlite")
        before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
        with pytest.raises(StorageForeignError, match="state written by storage 'sqlite', not 'memory'"):
            data_dir.claim(log="segments", state="memory")
        assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == before
