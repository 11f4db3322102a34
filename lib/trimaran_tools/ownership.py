"""Lets root work on another user's data directory without locking that user out.

That user can change the directory meanwhile, and must not get any other file of root's that way.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from trimaran.disk.datadir import LOG_LINK, is_used, make_dirs
from trimaran.file_status import exists, is_dir

#: How much earlier than the clock a file system may date a write.
_COARSENESS_S: Final = 2.0


@contextmanager
def keeping_owner(data_dir: Path, wal_dir: Path | None = None) -> Iterator[None]:
    """If root creates files in these directories during the block, give them to the owner of the member's other files.

    An unused directory counts with its own owner. A missing `wal_dir` is created. Raises OSError.
    """
    if os.geteuid() != 0 or not is_dir(data_dir):
        yield
        return
    owner = (data_dir / "format" if is_used(data_dir) else data_dir).stat()
    with ExitStack() as stack:
        places = _open_places(stack, data_dir, wal_dir, owner) if owner.st_uid else []
        before = {(status.st_dev, status.st_ino) for _, _, status in _entries_of_root(places)}
        began = time.time() - _COARSENESS_S
        try:
            yield
        finally:
            for folder, name, status in _entries_of_root(places):
                is_new = (status.st_dev, status.st_ino) not in before and status.st_mtime >= began
                if is_new and (stat.S_ISDIR(status.st_mode) or status.st_nlink == 1):
                    os.chown(name, owner.st_uid, owner.st_gid, dir_fd=folder, follow_symlinks=False)


def _open_places(stack: ExitStack, data_dir: Path, wal_dir: Path | None, owner: os.stat_result) -> list[int]:
    def opened(path: Path) -> int:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        stack.callback(os.close, descriptor)
        return descriptor

    places = [opened(data_dir)]
    if wal_dir is not None:
        if not exists(wal_dir):
            make_dirs(wal_dir.parent, mode=0o777)
            make_dirs(wal_dir)
            os.chown(wal_dir, owner.st_uid, owner.st_gid, follow_symlinks=False)
        places.append(opened(wal_dir))
    elif is_dir(data_dir / LOG_LINK):
        linked = os.fstat(descriptor := opened(data_dir / LOG_LINK))
        if linked.st_uid == owner.st_uid or (linked.st_gid == owner.st_gid and linked.st_mode & stat.S_IWGRP):
            places.append(descriptor)
    return places


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error


def _entries_of_root(places: list[int]) -> Iterator[tuple[int, str, os.stat_result]]:
    """The descriptor of each entry's directory, its name and its status. Follows no link."""
    for place in places:
        for _, folders, files, folder in os.fwalk(dir_fd=place, onerror=_raise_unless_missing):  # noqa: TID251
            for name in (*folders, *files):
                with suppress(FileNotFoundError):  # the member is still running, which the command will report
                    status = os.stat(name, dir_fd=folder, follow_symlinks=False)
                    if status.st_uid == 0:
                        yield folder, name, status
