"""Files are durable on macOS too, which has no os.fdatasync, and whose fsync writes only to the disk's cache."""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

import trimaran
from tests.servers import Server, running
from tests.servers import trimaran as member
from trimaran.disk.fsync import PartFile, fsync_data, fsync_file, replace_file

#: Makes Python's modules look as on macOS; the server checks nothing else.
_MACOS = "import fcntl, os; vars(os).pop('fdatasync', 0); vars(os).pop('O_DIRECT', 0); fcntl.F_FULLFSYNC = 51"


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names of the sync functions that were called."""
    calls: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda fd: calls.append("fsync"))
    monkeypatch.setattr(os, "fdatasync", lambda fd: calls.append("fdatasync"), raising=False)
    monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)
    return calls


def full_fsync(monkeypatch: pytest.MonkeyPatch, synced: list[str], error: int = 0) -> None:
    def call(fd: int, command: int) -> int:
        assert command == 51
        synced.append("F_FULLFSYNC")
        if error:
            raise OSError(error, os.strerror(error))
        return 0

    monkeypatch.delattr(os, "fdatasync")
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", call)


def test_linux_syncs_data_and_files(synced: list[str]) -> None:
    fsync_data(1)
    fsync_file(1)
    assert synced == ["fdatasync", "fsync"]


def test_without_fdatasync_the_whole_file_is_synced(synced: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "fdatasync")
    fsync_data(1)
    assert synced == ["fsync"]


def test_macos_syncs_past_the_disks_cache(synced: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    full_fsync(monkeypatch, synced)
    fsync_data(1)
    fsync_file(1)
    assert synced == ["F_FULLFSYNC", "F_FULLFSYNC"]


def test_a_file_system_without_full_sync_gets_a_plain_one(synced: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    full_fsync(monkeypatch, synced, errno.ENOTSUP)
    fsync_file(1)
    assert synced == ["F_FULLFSYNC", "fsync"]


def test_a_failed_full_sync_is_not_retried_with_a_plain_one(synced: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    full_fsync(monkeypatch, synced, errno.EIO)
    with pytest.raises(OSError, match="Input/output error"):
        fsync_file(1)
    assert synced == ["F_FULLFSYNC"]


def test_a_member_serves_and_keeps_its_data_without_the_system_calls_that_macos_lacks(tmp_path: Path) -> None:
    server = as_on_macos(member(tmp_path))
    for expected in (None, b"world"):
        with running(server), trimaran.connect_blocking(server.url) as client:
            found = client.get("hello")
            assert (found and found.value) == expected
            client.put("hello", b"world")


def as_on_macos(server: Server) -> Server:
    run = f"{_MACOS}; import sys; from trimaran_cli import main; main(sys.argv[1:])"
    arguments = server.command[server.command.index("serve") :]
    server.command = [sys.executable, "-c", run, *arguments]
    return server


def test_closing_a_kept_part_leaves_the_next_writers_file(tmp_path):
    part = PartFile(tmp_path / "part", tmp_path / "target")
    part.keep()
    part.path.write_bytes(b"next")
    part.close()
    assert part.path.read_bytes() == b"next"


@pytest.fixture
def of_another_group(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The path of a file with mode 0664, whose group this process cannot give to another file."""
    monkeypatch.setattr(os, "fchown", Mock(side_effect=PermissionError(errno.EPERM, "not in that group")))
    status = Mock(st_mode=stat.S_IFREG | 0o664, st_uid=os.geteuid(), st_gid=os.getegid() + 1)
    return Mock(stat=lambda: status)


def test_user_who_cannot_keep_a_files_group_gives_its_own_no_access(tmp_path, monkeypatch, of_another_group):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    replace_file(path := tmp_path / "file", b"new", like=of_another_group, may_change_owner=True)
    assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) == (b"new", 0o604)


def test_root_that_cannot_keep_a_files_group_leaves_the_file(tmp_path, monkeypatch, of_another_group):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    (path := tmp_path / "file").write_bytes(b"old")
    with pytest.raises(PermissionError):
        replace_file(path, b"new", like=of_another_group, may_change_owner=True)
    assert (path.read_bytes(), os.listdir(tmp_path)) == (b"old", ["file"])
