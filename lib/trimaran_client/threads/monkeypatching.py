"""Refuses to start a client's thread under gevent or eventlet.

Their patches turn threads into greenlets and remove `select.epoll`, so trio can be neither imported nor run. Importing
this module checks that too, so import it before trio.
"""

from __future__ import annotations

import sys

_GEVENT_MODULES = ("threading", "select", "socket")
_EVENTLET_MODULES = ("thread", "select", "socket")


def check_not_patched() -> None:
    """Raises RuntimeError."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None and any(map(gevent.is_module_patched, _GEVENT_MODULES)):
        library = "gevent"
    elif eventlet is not None and any(map(eventlet.is_monkey_patched, _EVENTLET_MODULES)):
        library = "eventlet"
    else:
        return
    raise RuntimeError(
        f"trimaran's blocking client and embedded nodes need real threads, but {library} has monkey-patched this process: "
        "use threaded workers (gunicorn --threads, celery --pool threads), or call a server's JSON API (docs/http.md)"
    )


if "trio" not in sys.modules:
    check_not_patched()
