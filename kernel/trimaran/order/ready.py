"""The output of a replication backend: work to do (Ready), and the current state of a consensus (Status)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from trimaran.order.types import ConfState, Entry, HardState, ReadState, Role, SnapshotMeta, SoftState


class Message(Protocol):
    """A message of a consensus to another member.

    `can_wait`: it may wait a few milliseconds, to be sent with later ones.
    `snapshot`: the receiver also needs the state.
    A message may also have `is_vital`. If that is true, it takes a link without entries, and may overtake other messages.
    """

    to: int
    sender: int
    can_wait: bool
    snapshot: SnapshotMeta | None

    @property
    def heartbeat(self) -> bool:
        """Whether the receiver responds immediately, so that the round trip can be measured."""
        ...

    @property
    def answers_heartbeat(self) -> bool: ...

    def encode(self) -> bytes: ...


class Ready:
    """Everything new since the last Ready. The owner gets the lists; entries and messages are shared.

    Attributes:
        number: increases with every Ready; pass it to `Order.persisted`.
        must_sync: there is something to write (hard_state, snapshot or entries), and `persisted(number)` must be called
            afterwards. False: nothing to write or report.
        hard_state: write it together with `entries`, in one step. A new commit index alone does not cause a write,
            except when it commits a configuration change.
        snapshot: install it first; it replaces the whole log. Then write `entries`.
        entries: write them in order. If the first one's index is already in the written log, they replace everything
            from there on.
        messages: send them immediately.
        messages_after_persist: send them once this Ready, and all earlier ones, are durable.
        committed: apply them in order; they are already durable here.
        reads: these reads are linearizable once their index is applied.
        reads_dropped: contexts of reads from this member that get no response, because leadership was lost. Retry
            them.
        soft: leader or role have changed.
    """

    __slots__ = (
        "committed",
        "entries",
        "hard_state",
        "messages",
        "messages_after_persist",
        "must_sync",
        "number",
        "reads",
        "reads_dropped",
        "snapshot",
        "soft",
    )

    def __init__(self, number: int) -> None:
        self.number = number
        self.must_sync = False
        self.hard_state: HardState | None = None
        self.snapshot: SnapshotMeta | None = None
        self.entries: list[Entry] = []
        self.messages: Sequence[Message] = ()
        self.messages_after_persist: Sequence[Message] = ()
        self.committed: list[Entry] = []
        self.reads: list[ReadState] = []
        self.reads_dropped: list[bytes] = []
        self.soft: SoftState | None = None


class ProgressState(Enum):
    """What a leader does for a member: look for the last common entry, send entries, or send the state."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@dataclass(frozen=True, slots=True)
class ProgressStatus:
    """One member as the leader sees it. `inflight` counts unanswered appends."""

    id: int
    match: int
    next: int
    state: ProgressState
    active: bool
    paused: bool
    inflight: int
    learner: bool


@dataclass(frozen=True, slots=True)
class CoreStatus:
    """The state of a consensus at one moment. `progress`, sorted by id, is empty unless it leads; 0 stands for no member."""

    id: int
    term: int
    vote: int
    role: Role
    leader: int
    commit: int
    applied: int
    first_index: int
    last_index: int
    durable_index: int
    conf: ConfState
    transferee: int
    progress: tuple[ProgressStatus, ...]
    #: If above `commit`: a quorum has the entries up to here, but `commit` waits for a write to this member's disk.
    pending_commit: int = 0
