"""Durable writes of files on Linux and macOS.

macOS has no fdatasync, and its fsync does not flush the disk's own cache; F_FULLFSYNC does (fsync(2) there). File
systems without it, mostly network ones, get a plain fsync, as in SQLite. Every function raises OSError. A failure is
final: the kernel may have marked the pages as clean, so a successful retry would prove nothing.
"""

from __future__ import annotations

import errno
import os
import stat
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from trimaran.platforms import IS_WINDOWS, fcntl

_UNKNOWN_HERE = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)


def full_fsync() -> int | None:
    """The fcntl command that also flushes the disk's cache; None if fsync and O_DSYNC do that."""
    return None if IS_WINDOWS else getattr(fcntl, "F_FULLFSYNC", None)


def fsync_file(fd: int) -> None:
    """Make a file's content and metadata durable."""
    command = full_fsync()
    if command is not None:
        try:
            fcntl.fcntl(fd, command)
        except OSError as error:
            if error.errno not in _UNKNOWN_HERE:
                raise
        else:
            return
    os.fsync(fd)


def fsync_data(fd: int) -> None:
    """Make a file's content durable, and the metadata needed to read it."""
    if hasattr(os, "fdatasync") and full_fsync() is None:
        os.fdatasync(fd)
    else:
        fsync_file(fd)


class PartFile:
    """A new file at `path`, with mode 0600, that replaces `target` atomically and durably in `keep`.

    Both must be in the same directory. Write to `file`, and always call `close`.
    """

    def __init__(self, path: Path, target: Path) -> None:
        self.path = path
        self._target = target
        self._is_kept = False
        self.file: BinaryIO = open(path, "xb", opener=partial(os.open, mode=0o600))  # noqa: SIM115

    def keep(self, *, is_new: bool = False) -> None:
        """If the target `is_new`, an existing one raises FileExistsError."""
        self.file.flush()
        fsync_file(self.file.fileno())
        self.file.close()  # Windows cannot rename an open file
        if is_new:
            rename_new(self.path, self._target)
        else:
            os.replace(self.path, self._target)
        self._is_kept = True
        fsync_dir(self._target.parent)

    def close(self) -> None:
        """Delete the file, unless it was kept."""
        with suppress(OSError):  # it flushes data that is being discarded, perhaps to a full disk
            self.file.close()
        if not self._is_kept:  # otherwise the path may be another writer's by now
            self.path.unlink(missing_ok=True)


def replace_file(
    path: Path,
    data: bytes,
    *,
    like: Path | None = None,
    is_new: bool = False,
    suffix: str = ".new",
    may_change_owner: bool = False,
) -> None:
    """Write a small file atomically and durably, with mode 0600, or with the owner and mode of `like`.

    If it `is_new`, an existing file raises FileExistsError. It is prepared under its name plus `suffix`.

    A user who cannot give it that owner and group gets PermissionError, because a service could lose access to the
    file. With `may_change_owner`, which is for files in a data directory, such a user becomes its owner instead.
    """
    fresh = path.with_name(path.name + suffix)
    fresh.unlink(missing_ok=True)
    with closing(PartFile(fresh, path)) as part:
        if like is not None:
            model = like.stat()
            if may_change_owner:
                _copy_access(model, part.file.fileno())
            else:
                os.fchown(part.file.fileno(), model.st_uid, model.st_gid)
                os.fchmod(part.file.fileno(), stat.S_IMODE(model.st_mode))
        part.file.write(data)
        part.keep(is_new=is_new)


def _copy_access(model: os.stat_result, descriptor: int) -> None:
    """Only root can give a file away. Another user who may replace it, as after a pod's ID has changed, keeps the group."""
    own = os.fstat(descriptor)
    owner = model.st_uid if os.geteuid() == 0 else own.st_uid
    mode = stat.S_IMODE(model.st_mode)
    try:
        if (owner, model.st_gid) != (own.st_uid, own.st_gid):
            os.fchown(descriptor, owner, model.st_gid)
    except PermissionError:
        if os.geteuid() == 0:
            raise
        mode &= ~stat.S_IRWXG  # the user is not in that group, as after `chown -R USER`, and its own must gain nothing
    if stat.S_IMODE(own.st_mode) != mode:  # a mount with fixed modes may refuse any change
        os.fchmod(descriptor, mode)


def rename_new(fresh: Path, path: Path) -> None:
    """Rename a file, but raise FileExistsError rather than replace one. After a crash, it may have both names."""
    try:
        os.link(fresh, path)
    except OSError:  # it exists, or the file system has no hard links
        path.touch(0o600, exist_ok=False)
        try:
            os.replace(fresh, path)
        except OSError:
            path.unlink()  # the next attempt would take the empty file for damaged data
            raise
    else:
        fresh.unlink()


def fsync_dir(path: Path) -> None:
    """Make the names in a directory durable.

    Needed after creating, renaming or removing files, besides their own fsync.
    """
    if IS_WINDOWS:  # it cannot open a directory, and only saves snapshots and exports
        return
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fsync_file(fd)
    finally:
        os.close(fd)
