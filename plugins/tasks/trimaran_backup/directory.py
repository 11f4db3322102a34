"""A directory as the destination of an archive.

What is created in it is private, unless the directory is shared: its group may write to it. Members can then run as
different users of that group.
"""

from __future__ import annotations

import errno
import os
import shlex
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from trimaran.disk.fsync import PartFile, fsync_data, fsync_dir
from trimaran.disk.listing import is_system_file, matching
from trimaran.disk.paced import SYNC_BYTES
from trimaran.disk.space import RESERVE_BYTES
from trimaran.file_status import exists, is_file
from trimaran_backup.errors import ArchiveError, ForbiddenError, UnusableError
from trimaran_support.locations import without_links

_PART_PREFIX: Final = ".part-"
#: A partial file that has not changed for this long was left by a crash.
_ABANDONED_S: Final = 3600
_PAGE_NAMES: Final = 1000
_SHARING_ADVICE: Final = "if members run as different users, give the directory and its contents to their common group"


class Directory:
    """Implements destination.Destination. It is at or below `required`, which must exist, as a disk may not be mounted."""

    def __init__(self, path: Path, required: Path | None = None) -> None:
        self._path = path
        self._required = required

    @staticmethod
    def parse(text: str, *, must_exist: bool = False) -> Directory:
        path = Path(without_links(str(Path(os.path.expanduser(text)).absolute())))
        return Directory(path, path if must_exist else None)

    def _check_required(self) -> None:
        if self._required is not None and not exists(self._required):
            raise ArchiveError(
                f"the backup's directory {self._required} does not exist: mount its disk, or for a new backup, run "
                f"`{shlex.join(['mkdir', '-p', str(self._required)])}`"
            )

    def __str__(self) -> str:
        return os.path.join(self._path, "")

    def pages(self) -> Iterator[dict[str, str]]:
        with _reported(f"list {self}"):
            if is_file(self._path):
                raise ArchiveError(f"{self._path} is a file, but a continuous backup is a directory")
            self._check_required()
        with _reported(f"list {self}"), suppress(FileNotFoundError), os.scandir(self._path) as found:
            entries = (each for each in found if not is_system_file(each.name))
            while page := {each.name + "/" * os.DirEntry.is_dir(each): "" for each in islice(entries, _PAGE_NAMES)}:
                yield page

    def folder(self, name: str) -> Directory:
        return Directory(self._path / name, self._required)

    def make(self) -> None:
        with _reported(f"create {self}"):
            self._check_required()
            for path in reversed([each for each in (self._path, *self._path.parents) if not exists(each)]):
                with suppress(FileExistsError):  # another member was faster
                    _make_folder(path, is_above=path != self._path)
                fsync_dir(path.parent)

    def tidy(self) -> None:
        with _reported(f"delete the partial files in {self}"):
            for part in matching(self._path, _PART_PREFIX + "*"):
                with suppress(FileNotFoundError):  # its writer has finished
                    if part.stat().st_mtime < time.time() - _ABANDONED_S:
                        part.unlink()

    def create(self, name: str) -> _Upload:
        return _Upload(self._path / name)

    def open(self, name: str) -> _Download:
        return _Download(self._path / name)

    def delete(self, name: str) -> None:
        path = self._path / name
        with _reported(f"delete {self}{name}"), suppress(FileNotFoundError):
            if not name.endswith("/"):
                path.unlink()
            elif not os.listdir(path):
                path.rmdir()


def _make_folder(path: Path, *, is_above: bool) -> None:
    """With a umask of 007, this needs no chmod with the setgid bit, which systemd's RestrictSUIDSGID forbids."""
    parent = path.parent.stat()
    inherits_group = parent.st_mode & stat.S_ISGID
    path.mkdir(0o770 if inherits_group and _is_shared(parent) else 0o700)
    if inherits_group or not is_above:  # a folder above the archive may be writable by a group for other reasons
        try:
            _share(path, 0o770)
        except ArchiveError:
            with suppress(OSError):  # the first error has the advice
                path.rmdir()  # or the next attempt would use it as it is
            raise


def _is_shared(folder: os.stat_result) -> bool:
    return folder.st_mode & (stat.S_IWGRP | stat.S_ISVTX) == stat.S_IWGRP


def _share(path: Path, mode: int) -> None:
    """Give the group of a shared folder access to a new entry, unless its owner writes there without that group.

    Changes only what is missing, because some network file systems have fixed permissions.
    """
    parent, entry = path.parent.stat(), path.stat()
    if not _is_shared(parent):
        return
    try:
        if entry.st_gid != parent.st_gid:
            is_in_group = os.geteuid() == 0 or parent.st_gid in (os.getegid(), *os.getgroups())
            if parent.st_mode & stat.S_IWOTH or not is_in_group:
                return
            os.chown(path, -1, parent.st_gid)
        if entry.st_mode & mode != mode:
            path.chmod(mode | entry.st_mode & stat.S_ISGID)
    except OSError as error:
        raise ArchiveError(
            f"cannot share {path} with group {parent.st_gid}: {error.strerror}; give {path.parent} mode 2770 and "
            "the member a umask of 007 (in systemd, UMask=0007), or mode 700 if all members run as its owner"
        ) from error


class _Download:
    def __init__(self, path: Path) -> None:
        self._reading = partial(_reported, f"read {path}", (errno.ENOENT, errno.EIO, errno.EBADMSG))
        with self._reading():
            self._file = path.open("rb", buffering=0)

    def read(self, size: int) -> bytes:
        with self._reading():
            return self._file.read(size)

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int) -> int:
        with self._reading():
            return self._file.seek(offset, whence)

    def close(self) -> None:
        with self._reading():
            self._file.close()


class _Upload:
    """The directory may share a disk with the member, so this syncs in small steps, and leaves the member's reserve."""

    def __init__(self, target: Path) -> None:
        self._target = target
        with _reported(f"write {target}"):
            self._part = PartFile(target.with_name(_PART_PREFIX + os.urandom(8).hex()), target)
        self._file = self._part.file
        self._unsynced_bytes = 0

    def write(self, data: bytes) -> None:
        with _reported(f"write {self._target}"):
            space = os.fstatvfs(self._file.fileno())
            if space.f_blocks and space.f_bavail * space.f_frsize < len(data) + 2 * RESERVE_BYTES:
                raise ArchiveError(f"cannot write {self._target}: its disk is nearly full")
            if self._unsynced_bytes >= SYNC_BYTES:
                fsync_data(self._file.fileno())
                self._unsynced_bytes = 0
            self._unsynced_bytes += self._file.write(data)

    def commit(self) -> None:
        with _reported(f"write {self._target}"):
            _share(self._part.path, 0o660)
            self._part.keep()

    def close(self) -> None:
        with _reported(f"delete {self._part.path}"):
            self._part.close()


@contextmanager
def _reported(action: str, unusable_errnos: tuple[int, ...] = ()) -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        raise ForbiddenError(f"cannot {action}: {error.strerror}; {_SHARING_ADVICE}") from error
    except OSError as error:
        kind = UnusableError if error.errno in unusable_errnos else ArchiveError
        raise kind(f"cannot {action}: {error.strerror or error}") from error
