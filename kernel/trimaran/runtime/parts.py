"""The parts of a node: code outside the kernel that uses its internals, and cannot be replaced.

trimaran_parts.assembly has the only instance of `Parts`. The kernel finds it by an entry point, so that it imports no
other package.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar

import trio

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.member.base.steps import Resume, Steps
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran.member.member import Member
from trimaran.member.pipeline.pipeline import Handler, Pipeline
from trimaran.metrics.family import Family
from trimaran.order import CoreStatus
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.host import MakeSlowness
from trimaran.runtime.cluster.engine import Engine, Recovery, Repairs, Resources
from trimaran.runtime.cluster.exchange import SendState
from trimaran.runtime.hosting.auth import MakePasswordThreads
from trimaran.runtime.hosting.policy import ObserverHost
from trimaran.runtime.interface import Node
from trimaran.runtime.storage.persistence import Persistence
from trimaran.runtime.storage.spool import Spool
from trimaran.runtime.storage.stores import Stores, StoreWork
from trimaran.state.membership import Membership

#: The node's own class, which imports this module.
N = TypeVar("N")


class Duty(Protocol):
    """A member's background work. Once started, it runs as long as the member."""

    def start(self) -> None: ...


class CorruptionCheck(Duty, Protocol):
    """Compares the member's state with the other members'."""

    incomplete_since: float | None

    @property
    def is_blamed(self) -> bool: ...
    def check_own(self) -> Steps: ...
    def confirm(self) -> None: ...
    def require_confirmed(self) -> Steps: ...


class SpaceKeeper(Duty, Protocol):
    """Keeps an embedded store from filling up."""

    def check(self) -> None:
        """Begin the work that is due, without waiting for a tick."""
        ...

    def when_idle(self, resume: Resume) -> None: ...


class ServingNode(Node, Protocol):
    def start_soon(self, task: Callable[..., Awaitable[None]], *args: object) -> None: ...


class Services(Protocol):
    """The host of a node's services plugins (hooks/services.py)."""

    def serve(self, pipeline: Pipeline, node: ServingNode) -> None: ...
    def attach(self, member: Member, frontends: Sequence[object], metrics: Callable[[], Sequence[Family]]) -> None: ...


class Tasks(Protocol):
    """The host of a node's tasks (hooks/tasks.py)."""

    def start(self, nursery: trio.Nursery) -> None: ...
    async def stop(self) -> None: ...
    def metrics(self) -> Iterable[Family]: ...


class Frontends(Protocol):
    """The host of a node's frontends (hooks/frontend.py). Making it checks their settings."""

    def open(self, node: Any) -> None: ...
    def close(self) -> None: ...


@dataclass(frozen=True, kw_only=True)
class Parts(Generic[N]):
    # Other ways to start and replicate than ConsensusEngine.
    shared_log: Callable[[], Engine]
    auto_join: Callable[[], Engine]
    # Upkeep.
    duties: Callable[[Member, Duty, VersionKeeper, Stores, Logger], None]
    reclaimer: Callable[[Member, Stores, StoreWork, Callable[[Callable[[], None]], None]], Duty]
    space_keeper: Callable[[Member, Stores, StoreWork], SpaceKeeper]
    corruption_check: Callable[[Member, Logger, bool], CorruptionCheck]
    recovery: Callable[[N, Resources, Persistence, Spool], Recovery]
    repairs: Callable[[Resources], Repairs]
    send_state: SendState
    # Services of etcd's API.
    auth_service: Callable[[Pipeline], Mapping[str, Handler]]
    maintenance_service: Callable[[Pipeline, StoreWork], Mapping[str, Handler]]
    # The hosts of plugins.
    frontends: Callable[[NodeConfig, Plugins], Frontends]
    services: Callable[[NodeConfig, Plugins, Logger], Services]
    tasks: Callable[[NodeConfig, Plugins, Logger], Callable[[N, StoreWork], Tasks]]
    observers: Callable[[], ObserverHost]
    passwords: MakePasswordThreads
    #: Takes the caller's peer, metadata and common name.
    caller_client: Callable[[N, Pipeline, str, Mapping[str, str], str], AbstractAsyncContextManager[Any]]
    self_signed: Callable[[NodeConfig], NodeConfig]
    # Diagnostics.
    metrics: Callable[[N], Sequence[Family]]
    raft_status: Callable[[CoreStatus], Mapping[str, Any]]
    members_page: Callable[[Membership], Sequence[Mapping[str, Any]]]
    slowness: MakeSlowness
