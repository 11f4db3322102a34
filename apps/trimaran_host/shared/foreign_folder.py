"""Takes over a run directory that belongs to another user, as after a pod has restarted with a new user ID.

The owner of that folder can replace the socket, so it is never used as it is. Everything here raises OSError.
"""

from __future__ import annotations

import errno
import os
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from trimaran.file_status import is_file
from trimaran_client.process.file_locks import NO_FORK, LockFile, is_locked

#: How often a process looks at a folder that another one of its user may be taking over, and the pause in between.
_ATTEMPTS: Final = 50
_PAUSE_S: Final = 0.02


def has_one_owner(folder: Path) -> bool:
    """Whether the mount gives every file the same owner, as SMB and the shared folders of virtual machines do."""
    with tempfile.TemporaryFile(dir=folder.parent) as probe:
        return os.fstat(probe.fileno()).st_uid == folder.lstat().st_uid


def take_over(folder: Path) -> None:
    """Replace the folder by a private one with the same contents. Raises PermissionError if its owner may be using it."""
    for _ in range(_ATTEMPTS):
        with NO_FORK:
            held = LockFile(folder, os.open(folder, os.O_RDONLY | os.O_NOFOLLOW))
        with held:
            if os.fstat(held.fileno()).st_uid == os.geteuid():
                return
            # Connected clients share this lock too.
            if held.try_lock() and held.is_in_place():
                _replace(folder)
                return
        time.sleep(_PAUSE_S)
    raise PermissionError(errno.EACCES, "it is in use")


def _replace(folder: Path) -> None:
    """Over PostgreSQL, the contents include the store's record and its cache. The next attempt continues after a crash."""
    paths = [folder / name for name in os.listdir(folder)]
    if any(is_file(path) and is_locked(path) for path in paths):
        raise PermissionError(errno.EACCES, "it is in use")
    own = folder.with_name(f"{folder.name}.{os.geteuid()}")
    with suppress(FileExistsError):
        own.mkdir(0o700)
    for path in paths:
        path.rename(own / path.name)
    own.rename(folder)  # atomically, because the old one is empty now
