"""Replaces the store in a data directory by one that was made beside it. Everything here blocks, and raises OSError.

The directory and its file `format` stay in place, or a shared store's clients would conclude that it was deleted.
The directory's ID goes with the old store, and the new store brings its own.
Invariants: the old store is untouched until the new one is complete. The next start finishes an interrupted swap.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from trimaran.disk.datadir import LOCK, LOG_LINK, UNFINISHED_PREFIX, make_dirs, open_data_dir
from trimaran.disk.fsync import fsync_dir, replace_file
from trimaran.file_status import exists, is_symlink
from trimaran_support.ordered.folders import is_state_folder

ASIDE: Final = "set-aside"
_FOLDER: Final = f"{UNFINISHED_PREFIX}swap"
#: The notes: the new store is complete, and the old one's name below ASIDE, if it is kept; the old one has been moved.
_READY: Final = "ready"
_EMPTIED: Final = "emptied"
_STAYING: Final = ("format", LOCK, LOG_LINK)
#: The files of a store that a new one may lack. Any others are the user's, such as an audit log.
_OF_A_STORE: Final = re.compile(
    r"(log|state)(\.db|-\d+\.mdb).*|forced|schedule|repairs|repairing|damaged|trimaran\.(history|index|no-backup|owned)"
)


def _homes(data_dir: Path) -> list[Path]:
    link = data_dir / LOG_LINK
    return [data_dir, link.resolve()] if is_symlink(link) else [data_dir]


@contextmanager
def beside(data_dir: Path, old_name: str) -> Iterator[tuple[Path, Path | None]]:
    """Yields a data directory and a log directory for the block to create. Without `old_name`, the old store is deleted."""
    folders = [each / _FOLDER for each in _homes(data_dir)]
    _discard(data_dir)
    try:
        for folder in folders:
            make_dirs(folder)
        yield folders[0] / "new", folders[1] / "new" if folders[1:] else None
        replace_file(folders[0] / _READY, old_name.encode())
    except Exception:
        _discard(data_dir)
        raise


def finish_swap(data_dir: Path) -> Path | None:
    """Finish a pending swap; return the old store's path, if kept. Also raises StorageError if a node has it open."""
    if not exists(data_dir / _FOLDER):
        return None
    with open_data_dir(data_dir, tighten=False) as held:
        ready, emptied, homes = data_dir / _FOLDER / _READY, data_dir / _FOLDER / _EMPTIED, _homes(data_dir)
        old_name = ready.read_text() if exists(ready) else ""
        if exists(ready) and not exists(emptied):
            for home in homes:
                new = set(os.listdir(home / _FOLDER / "new"))
                _move(home, home / _FOLDER / "old", [name for name in os.listdir(home) if _is_of_store(name, new)])
            replace_file(data_dir / _FOLDER / "old" / "format", (data_dir / "format").read_bytes())
            if homes[1:] and old_name and not is_symlink(link := data_dir / _FOLDER / "old" / LOG_LINK):
                link.symlink_to(homes[1] / ASIDE / old_name)
            replace_file(emptied, b"")
        if exists(ready):
            held.take_id(data_dir / _FOLDER / "new")
        for home in homes if exists(ready) else ():
            _move(
                home / _FOLDER / "new",
                home,
                [name for name in os.listdir(home / _FOLDER / "new") if name not in _STAYING],
            )
            if old_name and exists(home / _FOLDER / "old"):
                make_dirs(home / ASIDE)
                shutil.rmtree(home / ASIDE / old_name, ignore_errors=True)  # only a standby's name is used again
                (home / _FOLDER / "old").rename(home / ASIDE / old_name)
                fsync_dir(home / ASIDE)
        _discard(data_dir)
    return data_dir / ASIDE / old_name if old_name else None


def _is_of_store(name: str, new: set[str]) -> bool:
    if is_state_folder(name, new):  # the new store's folder has another random name
        return True
    is_replaced = name in new or name.startswith(tuple(f"{each}-" for each in new if "." in each))
    return name not in _STAYING and (is_replaced or bool(_OF_A_STORE.fullmatch(name)))


def _move(source: Path, target: Path, names: list[str]) -> None:
    make_dirs(target)
    for name in names:
        (source / name).rename(target / name)
    fsync_dir(target)
    fsync_dir(source)


def _discard(data_dir: Path) -> None:
    if exists(ready := data_dir / _FOLDER / _READY):
        ready.unlink()
        fsync_dir(ready.parent)
    for home in reversed(_homes(data_dir)):
        if exists(home / _FOLDER):
            shutil.rmtree(home / _FOLDER)
