"""Runs a member's tasks (trimaran.hooks.tasks). A part of the node, loaded only if tasks are configured.

opening.py opens the plugins, host.py attaches them to a node, and runner.py starts, restarts and cancels one task.
stalls.py finds tasks that block the loop.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.node import Node
from trimaran.runtime.storage.stores import StoreWork
from trimaran_parts.tasks.host import TaskHost
from trimaran_parts.tasks.opening import open_all


def open_tasks(config: NodeConfig, plugins: Plugins, log: Logger) -> Callable[[Node, StoreWork], TaskHost]:
    """Open the configured tasks, and return the constructor of their host. Raises PluginError."""
    return partial(TaskHost, open_all(config, plugins, log))
