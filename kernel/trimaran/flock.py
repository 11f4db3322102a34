"""Advisory locks on whole files and directories (flock(2)).

A lock belongs to the open file, so a forked child shares it, and it ends when the last copy of the descriptor is closed.
Every function raises OSError, for example if the file system has no locks.
"""

from __future__ import annotations

from trimaran.platforms import fcntl


def try_lock(fd: int, *, is_shared: bool = False) -> bool:
    """Take the lock; False if another open file has one that conflicts."""
    kind = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
    try:
        fcntl.flock(fd, kind | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):  # where flock is emulated, as on SMB, a conflict may be EACCES
        return False
    return True


def wait_for_lock(fd: int) -> None:
    """Take the lock exclusively. This blocks the thread, and cannot be cancelled."""
    fcntl.flock(fd, fcntl.LOCK_EX)


def unlock(fd: int) -> None:
    """Release the lock now. Closing is not enough: a child that was just forked may still have a copy."""
    fcntl.flock(fd, fcntl.LOCK_UN)
