"""Consensus without I/O: takes ticks, proposals and messages, and returns Readys.

`Raft` is the state machine; the header of core.py says how to use it.
"""

from __future__ import annotations

from trimaran.order.conf_change import ConfChange, ConfChangeKind, ConfChangeTransition
from trimaran.order.errors import (
    ConfChangeError,
    ConfChangePending,
    LeaderUnknown,
    OrderError,
    ProposalDropped,
    ProtocolError,
    TransferRefused,
)
from trimaran.order.ready import CoreStatus, ProgressState, ProgressStatus, Ready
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
from trimaran.raft.config import Config
from trimaran.raft.core import Raft
from trimaran.raft.message import Message, MessageKind

__all__ = [
    "ConfChange",
    "ConfChangeError",
    "ConfChangeKind",
    "ConfChangePending",
    "ConfChangeTransition",
    "ConfState",
    "Config",
    "CoreStatus",
    "Entry",
    "EntryKind",
    "HardState",
    "LeaderUnknown",
    "Message",
    "MessageKind",
    "OrderError",
    "ProgressState",
    "ProgressStatus",
    "ProposalDropped",
    "ProtocolError",
    "Raft",
    "Randomness",
    "ReadState",
    "Ready",
    "Role",
    "SnapshotMeta",
    "SoftState",
    "TransferRefused",
]
