"""Opens an embedded node, for trio. Settings are keyword arguments.

Differences from trimaran.node: listeners only if configured, log events go to the standard library's `logging` (logger
"trimaran", which is not configured here), and all calls end when the node stops.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Unpack

from trimaran.api import errors
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.node import Node, NodeConfig
from trimaran_client.client import Client
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.life.closing import life_of
from trimaran_client.opening import Opening, OpeningBlock
from trimaran_host.starting.program import run_node
from trimaran_host.starting.sequence import is_running
from trimaran_settings.keywords import resolve
from trimaran_settings.model import NodeSettings as NodeSettings


class EmbeddedNode(Client):
    """A client of its own node. `node` is the running node, for advanced use."""

    def __init__(self, node: Node, backend: EmbeddedBackend) -> None:
        super().__init__(backend)
        self.node = node

    def _shown_name(self) -> str:
        return str(self.node.config.data_dir)

    @property
    def client_urls(self) -> tuple[str, ...]:
        """The first frontend's URLs, with the actual ports; empty without listeners."""
        return tuple(self.node.client_urls)


def make_config(settings: NodeSettings) -> NodeConfig:
    """Build a node's configuration. Raises ConfigError for invalid values, TypeError for unknown settings."""
    return resolve(settings).config


def open_node(
    *, plugins: Plugins | None = None, log: Logger | None = None, **settings: Unpack[NodeSettings]
) -> Opening[EmbeddedNode]:
    """Run a store inside this trio program, which is then its only user. To share one between processes, use `open_store`.

    >>> import trimaran, trio
    >>> async def main():
    ...     async with trimaran.open_node(data_dir="data") as node:
    ...         print(await node.increment("starts"))
    >>> trio.run(main)
    1

    Args:
        settings: the flags of `trimaran serve`, with underscores, such as `data_dir`, `storage` or
            `listen_client_urls`.
        plugins: a registry of plugins to use instead of the installed ones.
        log: a structlog logger. By default, it logs to the standard logger "trimaran".

    The body runs when the node is ready. Each node needs its own data directory. Raises a StartupError,
    such as ConfigError, before the body. If its storage fails, the body is cancelled and NodeError is
    raised.
    """
    return OpeningBlock(_run_with_client(plugins, log, settings))


@asynccontextmanager
async def _run_with_client(
    plugins: Plugins | None, log: Logger | None, settings: NodeSettings
) -> AsyncIterator[EmbeddedNode]:
    async with run_node(plugins, log, partial(resolve, settings)) as node:
        with client_of(node) as client:
            try:
                yield client
            finally:
                await life_of(client.backend).close(wait=is_running())


@contextmanager
def client_of(node: Node) -> Iterator[EmbeddedNode]:
    """A client of a running node. Exiting the block ends its calls with Stopped."""
    backend = EmbeddedBackend.of(node)
    try:
        yield EmbeddedNode(node, backend)
    finally:
        backend.close(errors.Stopped())
