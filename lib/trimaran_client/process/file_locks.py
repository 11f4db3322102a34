"""File locks. The operating system releases one when its process dies, in whichever container that ran."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from trimaran.disk.forks import release_in_children
from trimaran.flock import try_lock
from trimaran.platforms import fcntl, posix, register_at_fork

#: No thread forks while another holds this, so that a child cannot keep a descriptor that is not yet registered.
NO_FORK: Final = threading.RLock()
register_at_fork(before=NO_FORK.acquire, after_in_parent=NO_FORK.release, after_in_child=NO_FORK.release)

#: With these mount options (nfs(5), mount.cifs(8)) and file systems, another machine does not see a lock.
_LOCAL_LOCKS: Final = frozenset(
    {"nolock", "local_lock=all", "local_lock=flock", "nobrl", "fuse.sshfs", "fuse.s3fs", "fuse.gcsfuse", "fuse.rclone"}
)
_MOUNTS: Final = Path("/proc/self/mountinfo")
_STANDARD_STREAMS: Final = 3


class LockFile:
    """Owns an open descriptor, which a forked child does not keep. Closing it releases its lock."""

    def __init__(self, path: Path, descriptor: int) -> None:
        self.path = path
        self._descriptor = _above_standard_streams(descriptor)
        release_in_children(self)

    def fileno(self) -> int:
        return self._descriptor

    def try_lock(self, *, is_shared: bool = False) -> bool:
        """Take the lock if it is free."""
        return try_lock(self._descriptor, is_shared=is_shared)

    def is_in_place(self) -> bool:
        """Whether the path still names this file: neither it nor its directory was deleted, moved or replaced."""
        with suppress(FileNotFoundError, NotADirectoryError):
            return os.path.samestat(os.stat(self.path), os.fstat(self._descriptor))
        return False

    def close(self) -> None:
        with NO_FORK:
            descriptor, self._descriptor = self._descriptor, -1
            if descriptor >= 0:
                os.close(descriptor)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _above_standard_streams(descriptor: int) -> int:
    """Move a descriptor above 0-2, which a daemon may have closed: a host's launch would redirect and unlock it."""
    if descriptor >= _STANDARD_STREAMS:
        return descriptor
    try:
        return int(fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, _STANDARD_STREAMS))
    finally:
        os.close(descriptor)


def is_locked(path: Path) -> bool:
    """Whether the file is locked exclusively. A check disturbs no other check, but can make a `try_lock` fail."""
    try:
        with NO_FORK, LockFile(path, os.open(path, os.O_RDONLY)) as file:
            return not file.try_lock(is_shared=True)
    except (FileNotFoundError, NotADirectoryError):
        return False


def local_lock_option(directory: Path) -> str | None:
    """The mount option or file system type that hides the directory's locks from other machines, if any."""
    device = directory.stat().st_dev
    with suppress(FileNotFoundError, PermissionError):  # only Linux has the file
        for fields in (line.split(" ") for line in os.fsdecode(_MOUNTS.read_bytes()).split("\n") if line):
            if fields[2] == f"{posix.major(device)}:{posix.minor(device)}":
                return min(_LOCAL_LOCKS & {fields[fields.index("-") + 1], *fields[-1].split(",")}, default=None)
    return None
