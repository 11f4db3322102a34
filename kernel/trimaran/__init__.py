"""Shared keys, locks, work queues and periodic jobs for Python processes, with or without a server.

>>> import trimaran
>>> with trimaran.open_store_blocking("data") as store:  # a directory; any number of processes can open it
...     _ = store.put("greeting", b"hello")
...     with store.lock("locks/report"):  # one process at a time
...         print(store.get("greeting").value)
b'hello'

Where to look next:

    help(trimaran.open_store_blocking)      opening a store; `open_store` is the same for asyncio and trio
    help(store), help(store.work_queue)     its methods, each with an example
    help(trimaran.recipes)                  barriers, caches, transactional memory, and the errors of locks and queues
    help(trimaran.errors)                   the errors of any call
    help("trimaran_testing.fixtures")       an empty store for each test
    help("trimaran_django")                 jobs in a Django project
    help("trimaran.hooks")                  writing a plugin

The same code works with a cluster of servers, which speak etcd's v3 API. `import trimaran` alone is
quick, because the names here are imported on first use.
"""

import sys as _sys
from importlib import import_module as _import_module
from typing import Any as _Any

from trimaran.lazy import lazy as _lazy

# Only one interpreter of a process can load the compiled modules. In any other, they fail with an unrelated error.
if getattr(_sys.modules.get("mod_wsgi"), "application_group", ""):
    try:
        _import_module("trimaran.api.services")
    except Exception as error:
        raise ImportError(
            "trimaran cannot be loaded in this interpreter, probably because another one in the process has loaded it: "
            "add `WSGIApplicationGroup %{GLOBAL}` to Apache's configuration"
        ) from error

_get, _dir, _names = _lazy("trimaran")
__all__ = [*_names, "__version__"]


def __getattr__(name: str) -> _Any:
    if name != "__version__":
        return _get(name)
    from importlib.metadata import version  # reading the metadata takes milliseconds, which `--help` does not need

    globals()[name] = found = version("trimaran")
    return found


def __dir__() -> list[str]:
    return __all__
