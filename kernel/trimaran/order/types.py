"""The data types of replication: entries, hard state, configurations, roles, and parts of a Ready.

Plain data. Payloads are opaque bytes; this module does not know their meaning, storage or transport.
Invariants: every tuple of member ids is sorted, so that iteration is deterministic; 0 is never a member's id.
Source: Raft paper, figure 2; etcd-io/raft raftpb (behaviour).
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple, Protocol


class EntryKind(IntEnum):
    """The type of a log entry's payload. The numbers are stored on disk and never change."""

    NORMAL = 0
    CONFIG = 1


class Entry:
    """One log entry. Treat it as immutable: it is shared between the log, messages and Readys.

    A NORMAL entry with an empty payload is a new leader's no-op; skip it when applying. A CONFIG entry's payload is an
    encoded `ConfChange`.
    """

    __slots__ = ("data", "index", "kind", "term")

    # A plain __init__ rather than a NamedTuple or a dataclass: 0.20 us against 0.33 us, one per proposal.
    def __init__(self, term: int, index: int, kind: EntryKind, data: bytes) -> None:
        self.term = term
        self.index = index
        self.kind = kind
        self.data = data

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Entry):
            return NotImplemented
        return (self.term, self.index, self.kind, self.data) == (other.term, other.index, other.kind, other.data)

    __hash__ = None  # type: ignore[assignment]

    def __reduce__(self) -> tuple[type[Entry], tuple[object, ...]]:
        """Without this, `pickle` and `copy` would call the compiled class's constructor with no arguments."""
        return Entry, (self.term, self.index, self.kind, self.data)

    def __repr__(self) -> str:
        return f"Entry({self.term}/{self.index} {self.kind.name} {self.data!r})"


class HardState(NamedTuple):
    """The state that must be durable before a message depends on it.

    `commit` may be outdated; term and vote may not. `vote` is a member's id: 64 bits, unsigned. Terms and indices are
    below 2^63.
    """

    term: int = 0
    vote: int = 0
    commit: int = 0


class ConfState(NamedTuple):
    """A configuration. It is joint if `voters_outgoing` is not empty: then both halves must agree.

    `learners_next` are outgoing voters that become learners when the joint configuration is left.
    """

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False

    @property
    def joint(self) -> bool:
        return bool(self.voters_outgoing)

    def members(self) -> tuple[int, ...]:
        """All members that receive the log, sorted."""
        return tuple(sorted({*self.voters, *self.voters_outgoing, *self.learners}))

    def votes(self, member: int) -> bool:
        """Whether `member` is a voter in either half."""
        return member in self.voters or member in self.voters_outgoing

    def normalized(self) -> ConfState:
        """The same configuration with all id tuples sorted and without duplicates."""
        return ConfState(
            tuple(sorted({*self.voters})),
            tuple(sorted({*self.learners})),
            tuple(sorted({*self.voters_outgoing})),
            tuple(sorted({*self.learners_next})),
            self.auto_leave,
        )


class SnapshotMeta(NamedTuple):
    """The log prefix that a snapshot includes: up to and including (index, term), under `conf`."""

    index: int  # type: ignore[assignment]  # Raft's word for it; tuple.index is never used
    term: int
    conf: ConfState


class Role(IntEnum):
    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class SoftState(NamedTuple):
    """State that need not be stored. `leader` is 0 if unknown."""

    leader: int
    role: Role


class ReadState(NamedTuple):
    """The read with `context` is linearizable once the reader has applied `index`."""

    index: int  # type: ignore[assignment]  # as in SnapshotMeta
    context: bytes


class Randomness(Protocol):
    """The source of random election timeouts; `random.Random` fits."""

    def randrange(self, stop: int, /) -> int:
        """A number in [0, stop)."""
        ...
