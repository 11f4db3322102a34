"""Recognizes a job that a pool's child starts by accident, while it imports the program's modules.

With the start methods `spawn` and `forkserver`, a child or its fork server imports the main module again, and the child
imports the module of each function that it is given. A server such as uvicorn spawns its workers in the same way, and those
must get their jobs. So the child's target decides, which is known only after the main module has been imported.
multiprocessing has no public way to ask for either.
Source: CPython Lib/multiprocessing/spawn.py, forkserver.py and process.py (behaviour).
"""

from __future__ import annotations

import sys
from traceback import walk_stack
from typing import Final

#: The modules whose functions are the targets of a pool's or a manager's children. joblib has a copy of loky.
_POOLS: Final = (
    "multiprocessing.pool",
    "multiprocessing.managers",
    "concurrent.futures.process",
    "loky.process_executor",
)


def is_importing_in_child() -> bool:
    """Whether the caller runs because a child of multiprocessing, or its fork server, imports a module."""
    process = sys.modules.get("multiprocessing.process")
    if process is None:
        return False
    if getattr(process.current_process(), "_inheriting", False):
        return True
    is_importing = False
    for frame, _ in walk_stack(sys._getframe()):
        if frame.f_code is process.BaseProcess._bootstrap.__code__:  # the frames below are a forked parent's
            break
        if frame.f_globals.get("__name__") == "multiprocessing.forkserver":  # it preloads a module
            return True
        is_importing |= frame.f_code.co_name == "<module>"
    return is_importing and process.parent_process() is not None


def is_pool_child() -> bool | None:
    """None until the child has its target, and for ever in a fork server."""
    process = sys.modules["multiprocessing.process"]
    if process.parent_process() is None:
        return None
    target = getattr(process.current_process(), "_target", None)
    return str(getattr(target, "__module__", "")).endswith(_POOLS)
