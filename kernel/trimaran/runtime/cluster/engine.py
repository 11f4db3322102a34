"""The runtime's side of the two ways to replicate entries, behind one interface.

An engine starts a member and connects it to the others. The one for a consensus is in start.py. The one for a shared log
is outside the kernel, in trimaran_server.shared_log. member/parts/replication.py has the member's side.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

import trio

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran.member.member import Member
from trimaran.order import SnapshotMeta
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.cluster.exchange import ExchangeOwner
from trimaran.runtime.cluster.recovery import Recovery
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.storage.persistence import SnapshotContent
from trimaran.runtime.storage.stores import StoreWork
from trimaran.state.membership import Membership


class EngineOwner(ExchangeOwner, Protocol):
    """The replica, as an engine sees it."""

    recovery: Recovery

    def publish_again(self) -> None: ...
    def order_failed(self, error: Exception) -> None: ...
    def store_failed(self, which: str, error: Exception) -> None: ...
    def after(self, seconds: float, work: Callable[[], None]) -> None: ...


class PeerExchange(Protocol):
    """The traffic between a running member and the others."""

    def send(self) -> None:
        """Send the member's messages and peer RPCs."""
        ...

    def follow(self, members: Membership, /) -> None:
        """Connect to new members, and disconnect from removed ones."""
        ...

    def claim(self, meta: SnapshotMeta, /) -> SnapshotContent:
        """Return the snapshot that the order wants to install."""
        ...

    async def hand_over(self, patience_s: float) -> None:
        """The member is stopping: let another one lead without waiting for a timeout."""
        ...

    async def finish(self) -> None:
        """After `hand_over`: wait for work that no other member would continue. The replica limits the time."""
        ...


class Engine(Protocol):
    """One for each replica. The server calls `configure`, and then the replica `start` and `connect`, once each."""

    #: Whether the member stores its own copy of the data, which can become corrupt.
    stores_data: bool
    #: What an operator should check when writes do not commit.
    stall_advice: str

    def configure(self, config: NodeConfig, plugins: Plugins, log: Logger) -> NodeConfig:
        """The configuration without the settings that do not apply. The stores are not open yet."""
        ...

    def start(self, resources: Resources, nursery: trio.Nursery) -> AbstractAsyncContextManager[Member]: ...

    def connect(self, node: EngineOwner, resources: Resources, store_work: StoreWork, /) -> PeerExchange: ...

    async def repair(self, node: EngineOwner, resources: Resources, reason: str, /) -> None:
        """Give the suspended member a new state, and call `node.recovery.resume`. Raises StartupError."""
        ...
