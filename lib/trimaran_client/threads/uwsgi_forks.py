"""Makes uWSGI fork as Python does, if a client's thread starts before the workers do.

By default, uWSGI forks without holding the GIL, and runs no `os.register_at_fork` hook. A worker hangs if another thread
had the GIL, and otherwise keeps its parent's descriptors. `uwsgi.post_fork_hook` comes too late, and applications replace
it. So this turns on uWSGI's own option, through its C interface. The option changes who holds the GIL while applications
load, so it is set after that.

Source: uWSGI 2.0.31, plugins/python/python_plugin.c and core/hooks.c.
"""

from __future__ import annotations

import os
import sys
from functools import cache
from typing import Any, Final

from trimaran_client.process.log_relay import LOG

_FORK_HOOKS: Final = "py-call-uwsgi-fork-hooks"


@cache
def prepare_uwsgi() -> None:
    """Make uWSGI's forks safe for clients, or log a warning if that is impossible. Does nothing outside uWSGI."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "opt"):
        return
    if not getattr(uwsgi, "has_threads", False):
        _warn("threads are disabled")
    elif uwsgi.worker_id() or _has(_FORK_HOOKS):
        return
    elif _has("lazy", "lazy-apps"):  # the hook would run in the workers
        if uwsgi.masterpid() in (0, os.getpid()):
            _warn("a client was opened before the application")
    elif not _set("hook-post-app", f"call:PyRun_SimpleString __import__('{__name__}', fromlist='_')._enable_hooks()"):
        _warn("its options are not accessible")


def _enable_hooks() -> None:
    api = _c_interface()
    if _has("mule", "mules", "farm"):  # with the option, they would run without the GIL
        _warn("it has mules")
    elif api.PyInterpreterState_Head() != api.PyInterpreterState_Main():  # Python's hooks would delete the others
        _warn("it has several interpreters")
    elif not (hasattr(api, "gil_real_release") and _set(_FORK_HOOKS, "1")):
        _warn(f"it lacks --{_FORK_HOOKS}")
    else:
        _set("hook-post-app", "call:gil_real_release")  # runs next: uWSGI now expects the GIL to be free
        if _has("spooler"):  # the option covers only workers
            _warn("it has a spooler")


def _has(*options: str) -> bool:
    """Whether any of these options is on, as in `uwsgi_opt_true`. If one is repeated (a list), the last counts."""
    values = (sys.modules["uwsgi"].opt.get(option, b"no") for option in options)
    last = (value[-1] if isinstance(value, list) else value for value in values)
    return any(value is True or value.lower() not in (b"false", b"off", b"no", b"0") for value in last)


def _set(option: str, value: str) -> bool:
    api = _c_interface()
    # uWSGI keeps the value, and writes to it.
    return hasattr(api, "uwsgi_manage_opt") and bool(api.uwsgi_manage_opt(option.encode(), api.strdup(value.encode())))


def _c_interface() -> Any:
    import ctypes

    # pyuwsgi is uWSGI as an extension module. Python loads it with private symbols, but hooks can call only global ones.
    if extension := sys.modules.get("pyuwsgi"):
        ctypes.PyDLL(extension.__file__, ctypes.RTLD_GLOBAL)
    api = ctypes.PyDLL(None)
    api.strdup.restype = ctypes.POINTER(ctypes.c_char)
    api.PyInterpreterState_Head.restype = api.PyInterpreterState_Main.restype = ctypes.c_void_p
    return api


def _warn(reason: str) -> None:
    LOG.warning(
        "uWSGI's processes may hang, because %s: use --lazy-apps --enable-threads, and open clients in the application",
        reason,
    )
