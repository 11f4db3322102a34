"""`trimaran.node.open_node`: runs a node, and shows only its public interface."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.interface import Node


def open_node(
    config: NodeConfig, *, plugins: Plugins | None = None, log: Logger | None = None
) -> AbstractAsyncContextManager[Node]:
    """Run a node under trio. The body starts once the member has a leader and its listeners accept calls.

    Raises a StartupError before the body. If a store fails or the member is removed, the body is cancelled and NodeError
    is raised. Without `log`, events go to structlog.
    """
    from trimaran_server import lifecycle

    return lifecycle.open_node(config, plugins=plugins, log=log)
