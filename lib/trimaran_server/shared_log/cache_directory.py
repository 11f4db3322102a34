"""The directory of a state cache: its lock, and which files in it may be deleted.

The store is in a subdirectory `trimaran-state-FORMAT-RANDOM`. The name alone marks it as a cache, so that one that has lost
any of its files is still recognized. Names are not reused: a member whose directory was deleted can never open the files
of another one. The lock is on the directory itself, because a lock file could be deleted.
Invariant: only such subdirectories are ever deleted, and a refused directory stays unchanged.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path
from typing import Final

from trimaran.disk.datadir import make_dirs
from trimaran.disk.forks import release_in_children
from trimaran.disk.listing import matching, names_in
from trimaran.file_status import exists, is_dir, is_symlink
from trimaran.flock import try_lock, unlock
from trimaran.hooks.storage import StorageError, StorageForeignError, StorageLockedError

#: Increases with any change of what cache.py and progress.py store. A cache of another format is discarded.
FORMAT: Final = 3
#: A file with this name in the store's directory makes the next start discard the cache.
FAILED: Final = "failed"
#: Where the host of a shared store keeps its cache, in the data directory.
HOST_CACHE: Final = Path("trimaran.run", "cache")
_STORE: Final = re.compile(r"trimaran-state-(\d+)-[0-9a-f]{16}")


def has_cache(path: Path) -> bool:
    """Whether the directory has a cache, even a damaged one or that of another release. Needs no lock. Raises OSError."""
    return any(_STORE.fullmatch(each.name) for each in matching(path, "*"))


class CacheDirectory:
    """Creates and locks the directory. Raises StorageLockedError, StorageForeignError, OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        make_dirs(path)
        self._process_id = os.getpid()
        self._fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            self._check_names()
            self._lock()
        except BaseException:
            os.close(self._fd)
            raise
        release_in_children(self)

    def _check_names(self) -> None:
        if others := [name for name in names_in(self.path) if not _STORE.fullmatch(name)]:
            raise StorageForeignError(
                f"--state-cache-dir {self.path} contains {others[0]!r}, which is not part of a state cache: choose a new "
                "or empty directory"
            )

    def _lock(self) -> None:
        if not try_lock(self._fd):
            raise StorageLockedError(
                f"--state-cache-dir {self.path} is in use by another member: give each member its own directory"
            )

    def fileno(self) -> int:
        return self._fd

    def _stores(self) -> list[Path]:
        return [self.path / name for name in os.listdir(self.path) if _STORE.fullmatch(name)]

    def find_store(self) -> Path | None:
        """The store's path; None if the cache is empty. Raises StorageError if this release cannot use it; OSError."""
        stores = self._stores()
        if len(stores) > 1:
            raise StorageError(f"it has {len(stores)} stores")
        if stores and not stores[0].name.startswith(f"trimaran-state-{FORMAT}-"):
            raise StorageError(f"{stores[0].name} does not have format {FORMAT}: another release wrote it")
        return stores[0] if stores else None

    def has_failed(self) -> bool:
        """Whether a member has marked the cache as unusable. Raises OSError."""
        return any(exists(store / FAILED) for store in self._stores())

    def clear(self) -> None:
        """Delete the cache. Raises OSError."""
        for store in self._stores():
            if is_symlink(store) or not is_dir(store):
                store.unlink()
            else:
                shutil.rmtree(store)

    def new_store(self, number: int) -> Path:
        """Delete the cache, and return the path for a new store. `number` is 64 random bits. Raises OSError."""
        self.clear()
        return self.path / f"trimaran-state-{FORMAT}-{number:016x}"

    def close(self) -> None:
        """Unlock the directory. May be called twice."""
        fd, self._fd = self._fd, -1
        if fd >= 0:
            if self._process_id == os.getpid():
                unlock(fd)
            os.close(fd)
