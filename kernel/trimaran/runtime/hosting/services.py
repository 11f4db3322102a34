"""The RPCs that a member serves: those of the kernel, of its optional parts, and of services plugins."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Protocol

from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.log import Logger
from trimaran.member.member import Member
from trimaran.member.pipeline.pipeline import Handler, Pipeline
from trimaran.member.services import cluster, kv, lease, watch
from trimaran.metrics.family import Family
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.optional import Part
from trimaran.runtime.interface import Node
from trimaran.runtime.storage.stores import StoreWork


class ServingNode(Node, Protocol):
    def start_soon(self, task: Callable[..., Awaitable[None]], *args: object) -> None: ...


class Services(Protocol):
    """The host of a node's services plugins (hooks/services.py)."""

    def serve(self, pipeline: Pipeline, node: ServingNode) -> None: ...
    def attach(self, member: Member, frontends: Sequence[object], metrics: Callable[[], Sequence[Family]]) -> None: ...


SERVICES: Part[Callable[[NodeConfig, Plugins, Logger], Services]] = Part("services")
AUTH_SERVICE: Part[Callable[[Pipeline], Mapping[str, Handler]]] = Part("auth_service")
MAINTENANCE_SERVICE: Part[Callable[[Pipeline, StoreWork], Mapping[str, Handler]]] = Part("maintenance_service")


def open_service_host(config: NodeConfig, plugins: Plugins, log: Logger) -> Services | None:
    """Open the services plugins. Raises PluginError. Their host may be missing only if none is configured."""
    make = SERVICES.load() if config.services or config.default_services else SERVICES.find()
    return None if make is None else make(config, plugins, log)


def serve_built_in(pipeline: Pipeline, store_work: StoreWork) -> None:
    """Give the pipeline the handlers of the kernel and of its optional parts."""
    member = pipeline.member
    for service in (cluster, kv, lease, watch):
        pipeline.serve(service.handlers(member))
    with _warn_if_missing(member, AUTH_SERVICE.name):
        pipeline.serve(AUTH_SERVICE.load()(pipeline))
    with _warn_if_missing(member, MAINTENANCE_SERVICE.name):
        pipeline.serve(MAINTENANCE_SERVICE.load()(pipeline, store_work))


@contextmanager
def _warn_if_missing(member: Member, name: str) -> Iterator[None]:
    try:
        yield
    except PluginError as error:
        member.host.warn("service_missing", service=name, error=str(error), next_step="reinstall trimaran")
