"""Puts the parts of a node together (trimaran.runtime.parts). Those that many nodes do not use are imported on demand."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.member.pipeline.pipeline import Pipeline
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.cluster.engine import Engine
from trimaran.runtime.node import Node
from trimaran.runtime.parts import Frontends, Parts, Tasks
from trimaran.runtime.storage.stores import StoreWork
from trimaran_parts import maintenance, users
from trimaran_parts.metrics import debug_vars, node_metrics, slowness
from trimaran_parts.observers import ObserverQueues
from trimaran_parts.service_host.host import ServiceHost
from trimaran_parts.upkeep import duties, reclaim, recovery, repair_link, repair_policy, space_keeper
from trimaran_parts.users.passwords import PasswordChecks


def _shared_log() -> Engine:
    from trimaran_parts.shared_log.start import SharedLogEngine

    return SharedLogEngine()


def _auto_join() -> Engine:
    from trimaran_parts.autojoin.engine import AutoJoinEngine

    return AutoJoinEngine()


def _frontends(config: NodeConfig, plugins: Plugins) -> Frontends:
    from trimaran_parts.frontend_host.host import FrontendHost

    return FrontendHost(config, plugins)


def _tasks(config: NodeConfig, plugins: Plugins, log: Logger) -> Callable[[Node, StoreWork], Tasks]:
    from trimaran_parts.tasks import open_tasks

    return open_tasks(config, plugins, log)


def _caller_client(
    node: Node, pipeline: Pipeline, peer: str, metadata: Mapping[str, str], common_name: str
) -> AbstractAsyncContextManager[Any]:
    from trimaran_parts.callers.clients import frontend_client

    return frontend_client(node, pipeline, peer, metadata, common_name)


def _self_signed(config: NodeConfig) -> NodeConfig:
    from trimaran_support.self_signed import add_certificates

    return add_certificates(config)


PARTS: Final = Parts[Node](
    shared_log=_shared_log,
    auto_join=_auto_join,
    duties=duties.begin_duties,
    reclaimer=reclaim.Reclaimer,
    space_keeper=space_keeper.SpaceKeeper,
    corruption_check=duties.open_corruption_check,
    recovery=recovery.Recovery,
    repairs=repair_policy.Repairs,
    send_state=repair_link.send_state,
    auth_service=users.handlers,
    maintenance_service=maintenance.handlers,
    frontends=_frontends,
    services=ServiceHost,
    tasks=_tasks,
    observers=ObserverQueues,
    passwords=PasswordChecks,
    caller_client=_caller_client,
    self_signed=_self_signed,
    metrics=node_metrics,
    raft_status=debug_vars.raft_status,
    members_page=debug_vars.members_page,
    slowness=slowness.Slowness,
)
