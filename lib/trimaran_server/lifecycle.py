"""Opens a node's plugins and its replica, runs the node, and stops and closes them in order.

What many nodes do not use is imported on demand.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.order import OrderPlugin
from trimaran.platforms import require_posix
from trimaran.runtime.base.config import AUTO, RBAC, ConfigError, NodeConfig
from trimaran.runtime.cluster.engine import Engine
from trimaran.runtime.cluster.start import ConsensusEngine
from trimaran.runtime.replica import open_replica, opened_stores
from trimaran_server.node import Node
from trimaran_server.pipeline.policy import PipelinePolicies
from trimaran_server.plugins.services.service_set import ServiceSet

if TYPE_CHECKING:
    from trimaran_server.plugins.frontends.frontend_set import FrontendSet
    from trimaran_server.plugins.tasks.declarations import OpenedTask
    from trimaran_server.plugins.tasks.task_set import TaskSet


@asynccontextmanager
async def open_node(
    config: NodeConfig, *, plugins: Plugins | None = None, log: Logger | None = None
) -> AsyncIterator[Node]:
    """Open the data directory, load the member, wait for a leader, serve; at the end, stop in order and close.

    The body runs once the member has a leader and its listeners accept calls. StorageError, PluginError and
    FrontendError are raised before the body. If a store fails, the body is cancelled and NodeError is raised.
    Exceptions of the body are raised unchanged.
    """
    require_posix("an embedded node")
    plugins, log = plugins or Plugins(), log if log is not None else _default_log(config)
    order = plugins.order(config.order)
    make_options(order, config.order_options)  # a mistake in them must not leave a data directory behind
    engine = _engine(config, order)
    config = engine.configure(config, plugins, log)
    services = ServiceSet(config, plugins, log)
    tasks = open_tasks(config, plugins, log)
    if any(each.plugin.reads_log for each in tasks):
        config = replace(config, has_log_reader=True)
    async with PipelinePolicies(log).opened(config, plugins) as policies, opened_stores(config, plugins, log) as stores:
        if config.auto_tls or config.peer_auto_tls:
            from trimaran_server.self_signed import add_certificates

            config = add_certificates(config)  # in the data directory, which is locked by now
        frontends = _frontends(config, plugins)
        async with open_replica(config, plugins, stores, policies, engine) as replica:
            node = Node(replica, policies)
            services.serve(node)
            async with _running(node, frontends, _task_set(tasks, node)):
                yield node


@asynccontextmanager
async def _running(node: Node, frontends: FrontendSet | None, tasks: TaskSet | None) -> AsyncIterator[None]:
    nursery = node.replica.nursery
    try:
        node.begin_upkeep()
        if frontends is not None:
            frontends.open(node)
        await node.start()
        _require_authorizer(node)
        for frontend in node.frontends:
            nursery.start_soon(frontend.serve)
        if tasks is not None:
            tasks.start(nursery)
        try:
            yield
        finally:
            if tasks is not None:
                await tasks.stop()
        with trio.CancelScope(shield=True):
            await node.stop()
    finally:
        node.replica.halt()  # first, so that the frontends can still tell waiting clients
        if frontends is not None:
            frontends.close()


def _require_authorizer(node: Node) -> None:
    """Only a member that has caught up knows whether auth is on."""
    has_only_roles = list(node.config.authorization) == [RBAC]
    is_open = has_only_roles and node.frontends and not node.member.machine.auth.enabled
    if node.config.client_tls.client_cert_optional and is_open:
        raise ConfigError(
            "--client-cert-optional needs something that authorizes callers: set --authorization, or start without it "
            "and run `trimaran auth enable`"
        )


def _default_log(config: NodeConfig) -> Logger:
    import structlog

    log: Logger = structlog.get_logger("trimaran", member=config.name)
    return log


def _engine(config: NodeConfig, order: OrderPlugin) -> Engine:
    if not order.open_consensus:
        if config.tiebreaker:
            raise ConfigError(f"--tiebreaker has no effect with --order {order.name}, whose members do not vote")
        from trimaran_server.shared_log.start import SharedLogEngine

        return SharedLogEngine()
    if config.state_cache_dir is not None:
        raise ConfigError(f"--state-cache-dir is for a shared log; with --order {order.name}, use --data-dir")
    if config.initial_cluster_state == AUTO or config.remove_dead_members_after:
        from trimaran_server.autojoin.engine import AutoJoinEngine

        return AutoJoinEngine()
    return ConsensusEngine()


def _frontends(config: NodeConfig, plugins: Plugins) -> FrontendSet | None:
    if not (config.listen_client_urls or len(config.frontends) > 1):
        return None
    from trimaran_server.plugins.frontends.frontend_set import FrontendSet

    return FrontendSet(config, plugins)


def open_tasks(config: NodeConfig, plugins: Plugins, log: Logger) -> Sequence[OpenedTask]:
    """Open the configured tasks. Raises PluginError."""
    if not config.tasks:
        return ()
    from trimaran_server.plugins.tasks.declarations import open_all

    return open_all(config, plugins, log)


def _task_set(tasks: Sequence[OpenedTask], node: Node) -> TaskSet | None:
    if not tasks:
        return None
    from trimaran_server.plugins.tasks.task_set import TaskSet

    return TaskSet(tasks, node)
