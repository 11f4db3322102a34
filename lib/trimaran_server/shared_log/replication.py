"""A member over a shared log stores no log of its own, and its cluster's members are the running processes."""

from __future__ import annotations

from trimaran.api import errors
from trimaran.order import Consensus, Message, ProtocolError
from trimaran.state.entry import Kind
from trimaran.state.machine import Machine


class RemoteLog:
    """Implements trimaran.member.parts.replication.Replication."""

    publish_kind = Kind.ARRIVE
    is_disk_low = False
    unread_after: int | None = None

    def consensus_for(self, operation: str) -> Consensus:
        raise errors.not_by_hand(operation)

    def step(self, message: Message) -> None:
        raise ProtocolError(f"member {message.sender:x} sent a consensus message, but this cluster has a shared log")

    def peer_lost(self, peer: int) -> None: ...
    def log_written(self, size_bytes: int) -> None: ...
    def log_replaced(self) -> None: ...
    def truncation_due(self, machine: Machine) -> tuple[int, int] | None: ...
    def truncate(self, index: int) -> None: ...
