"""Keeps a cleaner of temporary files out of a directory that is in use.

Before systemd-tmpfiles descends into a directory, it tries to lock it exclusively. If that fails, it skips the directory
and everything below it. A locked file in the directory does not protect the other files.
Source: tmpfiles.d(5), "Age"; systemd src/tmpfiles/tmpfiles.c dir_cleanup (behaviour).
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from trimaran.disk.forks import release_in_children
from trimaran.flock import try_lock


class CleanerGuard:
    """A shared lock on a directory, until `close`. It never waits or fails: a store also works without it.

    So nothing in trimaran may wait for an exclusive lock on a directory that could be a store's.
    """

    def __init__(self, path: Path) -> None:
        self._fd = -1
        with suppress(OSError):  # the directory is missing or unreadable, or its file system has no locks
            self._fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            release_in_children(self)
            try_lock(self._fd, is_shared=True)

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        """May be called twice."""
        fd = self._fd
        self._fd = -1
        if fd >= 0:
            os.close(fd)
