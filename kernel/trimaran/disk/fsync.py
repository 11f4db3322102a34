"""Durable writes of files on Linux and macOS.

macOS has no fdatasync, and its fsync does not flush the disk's own cache; F_FULLFSYNC does (fsync(2) there). File
systems without it, mostly network ones, get a plain fsync, as in SQLite. Every function raises OSError. A failure is
final: the kernel may have marked the pages as clean, so a successful retry would prove nothing.
"""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path

_UNKNOWN_HERE = (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY)


def full_fsync() -> int | None:
    """The fcntl command that also flushes the disk's cache; None if fsync and O_DSYNC do that."""
    return getattr(fcntl, "F_FULLFSYNC", None)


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


def replace_file(path: Path, data: bytes) -> None:
    """Write a small file atomically and durably, with mode 0600."""
    fresh = path.with_name(f"{path.name}.new")
    with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, 0o600), "wb") as file:
        file.write(data)
        file.flush()
        fsync_file(file.fileno())
    fresh.rename(path)
    fsync_dir(path.parent)


def fsync_dir(path: Path) -> None:
    """Make the names in a directory durable.

    Needed after creating, renaming or removing files, besides their own fsync.
    """
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fsync_file(fd)
    finally:
        os.close(fd)
