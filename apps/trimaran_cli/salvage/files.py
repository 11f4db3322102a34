"""Locks the source directory and copies its files.

Opening a store may write: SQLite creates the index of its WAL, and a log rewrites its end. So no store is ever opened in
the source, which may also be on a read-only mount. Blocks that the disk cannot read are filled with UNREADABLE.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from trimaran.disk.datadir import LOCK, LOG_LINK, check_no_etcd, in_use, is_used
from trimaran.file_status import exists, is_dir, is_file, is_symlink
from trimaran.flock import try_lock
from trimaran_cli.salvage.report import Report, SalvageError

#: Not zeros, which would pass for the end of a log.
UNREADABLE: Final = b"\xff"
FORMAT_ADVICE: Final = "If `format` is lost or damaged, see docs/reference/commands.md#a-damaged-format-file"
_CHUNK_BYTES: Final = 1 << 20
_BLOCK_BYTES: Final = 4096
#: The states that repairs have replaced.
_REPLACED: Final = "damaged"
#: The last two are how file systems report a wrong checksum or structure.
_READ_ERRORS: Final = (errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO))


def check_source(source: Path, *targets: Path | None) -> None:
    """Raises SalvageError, StorageError."""
    if not is_used(source):
        check_no_etcd(source)
        raise SalvageError(f"{source} is not a trimaran data directory: it has no `format` file. {FORMAT_ADVICE}")
    for target in filter(None, targets):
        if any(target.resolve().is_relative_to(own.resolve()) for own in (source, source / LOG_LINK)):
            raise SalvageError(f"{target} is part of {source}, which must not change: choose another directory")


@contextmanager
def locked(source: Path) -> Iterator[None]:
    """Keep members out. Unlike a member, this neither creates the lock file nor writes to it. Raises SalvageError."""
    if not exists(source / LOCK):
        yield
        return
    with (source / LOCK).open("rb") as file:
        if not try_lock(file.fileno(), is_shared=True):
            raise SalvageError(f"{source} is in use: stop its member first")
        yield


def copy_directory(source: Path, copy: Path, report: Report | None) -> None:
    """The link to a --wal-dir becomes a folder. Raises OSError; without a `report`, also for a bad block."""
    copy.mkdir(mode=0o700)
    for name in in_use(os.listdir(source)):
        path = source / name
        if is_file(path):
            _copy_file(path, copy / name, report)
        elif name == LOG_LINK and not exists(path):
            raise SalvageError(
                f"the log is in {os.readlink(path)}, which is missing: mount its disk. If it is lost, create an empty "
                "directory there"
            )
        elif is_dir(path) and name != _REPLACED and (name == LOG_LINK or not is_symlink(path)):
            copy_directory(path, copy / name, report)


def _copy_file(source: Path, copy: Path, report: Report | None) -> None:
    with source.open("rb", buffering=0) as reading, copy.open("xb") as writing:
        size = os.fstat(reading.fileno()).st_size
        for start in range(0, size, _CHUNK_BYTES):
            end = min(size, start + _CHUNK_BYTES)
            if (chunk := _read(reading.fileno(), start, end)) is not None:
                writing.write(chunk)
                continue
            if report is None:
                raise OSError(errno.EIO, os.strerror(errno.EIO), str(source))
            for at in range(start, end, _BLOCK_BYTES):
                stop = min(end, at + _BLOCK_BYTES)
                if (block := _read(reading.fileno(), at, stop)) is None:
                    report.add_error(f"{source} offset {at}: the disk cannot read this block")
                writing.write(block or UNREADABLE * (stop - at))


def _read(fd: int, start: int, end: int) -> bytes | None:
    """None unless all of it is readable. A read that reaches a bad block may also end early."""
    try:
        data = os.pread(fd, end - start, start)
    except OSError as error:
        if error.errno not in _READ_ERRORS:
            raise
        return None
    return data if len(data) == end - start else None
