"""A member whose clock has gone backwards."""

import time
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import patch

import trio

from trimaran import open_node_blocking
from trimaran.runtime.base.system import SYSTEM


async def _default_system():
    return SYSTEM.get()


@contextmanager
def member_with_setback():
    """The key k has the revisions 2 to 5, and the time 90 minutes ago is ambiguous."""
    system = trio.run(_default_system)
    with open_node_blocking(storage="memory", listen_client_urls="http://127.0.0.1:0") as node:
        for hours in (3, 1, 2, 0):
            with patch.object(system, "unix_time", return_value=time.time() - hours * 3600):
                node.put("k", b"v")
        yield SimpleNamespace(url=node.client_urls[0])
