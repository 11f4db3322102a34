"""Reaps the processes that a command adopts as a container's first process, or as a subreaper."""

import os
import sys
from collections.abc import Container
from contextlib import suppress


def reap_orphans(own_pids: Container[int] = ()) -> None:
    """Reap exited children without blocking. Stops at one of `own_pids`, whose exit status the caller must collect."""
    if sys.platform == "linux":
        with suppress(ChildProcessError):  # there are no children
            peek = os.WEXITED | os.WNOHANG | os.WNOWAIT
            while (child := os.waitid(os.P_ALL, 0, peek)) and child.si_pid not in own_pids:
                os.waitpid(child.si_pid, 0)
