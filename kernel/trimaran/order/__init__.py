"""The order of entries: all members apply the same entries, one after the other. Imports no other part of trimaran.

`Order` is what the member needs of it. Where members agree on the order among themselves, it is a `Consensus`; Raft is
the built-in one.
"""

from __future__ import annotations

from trimaran.order.conf_change import ConfChange, ConfChangeKind, ConfChangeTransition
from trimaran.order.errors import (
    ConfChangeError,
    ConfChangePending,
    LeaderUnknown,
    LogDivergedError,
    LogLostError,
    OrderError,
    ProposalDropped,
    ProtocolError,
    TransferRefused,
)
from trimaran.order.interface import UNKNOWN, Consensus, Order
from trimaran.order.ready import CoreStatus, Message, ProgressState, ProgressStatus, Ready
from trimaran.order.types import (
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Randomness,
    ReadState,
    Role,
    SnapshotMeta,
    SoftState,
)

__all__ = [
    "UNKNOWN",
    "ConfChange",
    "ConfChangeError",
    "ConfChangeKind",
    "ConfChangePending",
    "ConfChangeTransition",
    "ConfState",
    "Consensus",
    "CoreStatus",
    "Entry",
    "EntryKind",
    "HardState",
    "LeaderUnknown",
    "LogDivergedError",
    "LogLostError",
    "Message",
    "Order",
    "OrderError",
    "ProgressState",
    "ProgressStatus",
    "ProposalDropped",
    "ProtocolError",
    "Randomness",
    "ReadState",
    "Ready",
    "Role",
    "SnapshotMeta",
    "SoftState",
    "TransferRefused",
]
