"""Opens a node on a thread of its own."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import trio

from trimaran.disk.datadir import is_open_here
from trimaran.file_status import seems
from trimaran.hooks.storage import StorageLockedError
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.opening import Opening
from trimaran_host.embedded.trio_node import EmbeddedNode, NodeSettings, make_config

_RETRY_S: Final = 0.25
#: The part of the timeout that may be spent waiting. The rest is for starting the node, or for reporting the cause.
_WAIT_SHARE: Final = 0.9


@asynccontextmanager
async def open_for_threads(
    open_node: Callable[..., Opening[EmbeddedNode]], settings: NodeSettings, timeout_s: float | None
) -> AsyncIterator[EmbeddedNode]:
    """Open a node. With a timeout, wait if another process, such as the worker it replaces, holds the directory."""
    last_attempt_at = trio.current_time() + (timeout_s or 0) * _WAIT_SHARE - _RETRY_S
    async with AsyncExitStack() as stack:
        while True:
            try:
                node = await stack.enter_async_context(open_node(**settings))
                break
            except StorageLockedError:
                if trio.current_time() > last_attempt_at or seems(is_open_here, make_config(settings).data_dir):
                    raise
            await trio.sleep(_RETRY_S)
        assert isinstance(node.backend, EmbeddedBackend)
        node.backend.calls.read_directly = node.node.direct_reader()
        yield node
