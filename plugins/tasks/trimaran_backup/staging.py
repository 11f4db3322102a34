"""Moves a restored store into an empty data directory, in such a way that the next attempt can undo an interrupted one.

The store is built in a subfolder, and its files are moved up when it is complete. If the process is killed halfway, the
next restore deletes what was left and starts again. Everything here blocks.

Invariants: until the directory is complete, that subfolder exists and keeps members from starting in it. A file outside
the subfolder is deleted only if a note in the subfolder, written before the file, lists it. So a file that the user has
put into the directory since the interruption is not deleted.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from trimaran.disk.datadir import LOCK, UNFINISHED_PREFIX, hold_unused, in_use, is_used, make_dirs
from trimaran.disk.fsync import fsync_dir, replace_file
from trimaran.file_status import exists, is_dir, is_symlink
from trimaran.flock import try_lock
from trimaran.hooks.storage import StorageForeignError, StorageLockedError

_FOLDER: Final = f"{UNFINISHED_PREFIX}backup-restore"
#: The notes: the log's directory, which was empty, and the names that are being moved into the target.
_WAL_DIR: Final = "wal-dir"
_MOVED: Final = "moved"


@contextmanager
def staged(target: Path, wal_dir: Path | None) -> Iterator[Path]:
    """If the block creates a data directory at this path, it is moved into `target`. Raises StorageError, OSError."""
    make_dirs(target)
    folder, made = target / _FOLDER, target / _FOLDER / "data"
    if exists(folder):
        _undo_interrupted(target, wal_dir)
    with hold_unused(target) as held:
        for each in filter(None, (target, wal_dir)):
            if names := [name for name in _contents(each) if not (wal_dir and _is_same(each / name, wal_dir))]:
                raise StorageForeignError(f"{each} is not empty (it contains {names[0]!r}): choose another directory")
        make_dirs(folder)
        try:
            if wal_dir is not None:
                replace_file(folder / _WAL_DIR, bytes(wal_dir.resolve()))
            yield made
            if exists(made):
                replace_file(folder / _MOVED, "\n".join(_contents(made)).encode())
                held.adopt(made)
        finally:
            _clean_up(target, wal_dir)


def _undo_interrupted(target: Path, wal_dir: Path | None) -> None:
    with (target / LOCK).open("ab") as lock:
        if not try_lock(lock.fileno()):
            raise StorageLockedError(f"another restore into {target} is running: wait for it")
        _clean_up(target, wal_dir)


def _clean_up(target: Path, wal_dir: Path | None) -> None:
    if not is_used(target):
        _remove(target, set(_contents(target)) & set(_note(target, _MOVED).splitlines()))
        if wal_dir is not None and _note(target, _WAL_DIR) == str(wal_dir.resolve()):
            _remove(wal_dir, _contents(wal_dir))
    _remove(target, [_FOLDER])


def _is_same(one: Path, other: Path) -> bool:
    return one.resolve() == other.resolve()


def _note(target: Path, name: str) -> str:
    file = target / _FOLDER / name
    return os.fsdecode(file.read_bytes()) if exists(file) else ""


def _contents(folder: Path) -> list[str]:
    return in_use(os.listdir(folder)) if exists(folder) else []


def _remove(folder: Path, names: Iterable[str]) -> None:
    for path in map(folder.joinpath, names):
        if is_dir(path) and not is_symlink(path):
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
        fsync_dir(folder)
