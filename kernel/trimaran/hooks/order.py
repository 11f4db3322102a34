"""The interface of replication backends (`order` plugins), which give every member the same entries in the same order.

A plugin provides one of two kinds:

* a **consensus**: the members agree among themselves, over the kernel's links, and each stores the log. `raft` is built
  in.
* a **shared log**: the entries are in one place that all members reach, such as a database. Members need no links, no
  storage of their own, and no configuration of each other. The log also elects a leader, relays messages between members
  and stores their snapshot. trimaran_server.shared_log does the rest: it batches proposals, serves linearizable reads,
  and decides when to save a snapshot and trim the log.

Source: docs/plugins/order.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, Self, runtime_checkable

from trimaran.failures import StartupError
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import LogContents
from trimaran.order import ConfState, Consensus, Randomness

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
ORDER_API_VERSION = 1


@dataclass(frozen=True, slots=True)
class ConsensusOptions:
    """The initial state of a consensus. All data is durable.

    `conf` is the configuration at entry `applied`. Times are in ticks of a heartbeat interval. `tick_advance`: the
    member may start an election soon, because it was not running before. `options` is the plugin's own table, as an
    `options_type` object.
    """

    member: int
    log: LogContents
    conf: ConfState
    applied: int
    random: Randomness
    election_ticks: int = 10
    pre_vote: bool = True
    tick_advance: bool = True
    options: Any = None


class SharedLogError(StartupError):
    """A permanent failure, which a retry will not fix: a wrong password, a missing privilege, a newer format.

    The text names the problem and the next step.
    """


class AwayError(Exception):
    """The shared log is temporarily unreachable. The kernel retries."""


class TrimmedError(Exception):
    """Batches after the given position have been removed from the log: a snapshot has their effect."""


class Position(NamedTuple):
    """A place in the log: an entry's index and term, and the mark of its batch. All 0 before the first entry."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which has no use here
    term: int
    mark: int


class ChainedPosition(Position):
    """A position that also has the `chain` of its batch; 0 if that is unknown.

    It unpacks and compares as a plain `Position`, so logs and wrappers that know no chain need not treat it differently.
    """

    chain: int = 0

    def __new__(cls, index: int, term: int, mark: int, chain: int = 0) -> Self:
        position = tuple.__new__(cls, (index, term, mark))
        position.chain = chain
        return position


def chain_of(position: Position) -> int:
    """The position's chain, or 0 if it has none."""
    return position.chain if isinstance(position, ChainedPosition) else 0


class Batch(NamedTuple):
    """Entries that were added together.

    `last` is the index of the last of its `count` entries. `mark` was chosen at random by its writer, and has 63 bits.
    `chain` identifies this batch together with all batches before it, in at most 64 bits; 0 in a log without a chain.
    """

    last: int
    count: int  # type: ignore[assignment]  # hides tuple.count
    term: int
    mark: int
    data: bytes
    chain: int = 0


class View(NamedTuple):
    """The log at one moment.

    All fields come from one atomic read: a view must not combine the results of two round trips.

    `last` is the index of the newest entry, and entries up to `trimmed` may be missing. `leader` has led since
    `term` began; 0 before the first one.
    """

    last: int
    term: int
    leader: int
    trimmed: int
    batches: Sequence[Batch]


class SharedLog(Protocol):
    """One member's access to a shared log.

    Threads. Every method may block. The kernel uses four threads: one for `append`; one for `read`, `attend` and `post`;
    one for `wait`; and one for `load`, `save` and `trim`.

    Errors. All methods but `close` may raise AwayError or SharedLogError. A refused, broken or timed-out connection is an
    AwayError, never an exception of the client library, and the next call tries to reach the log again. A write that
    raised AwayError may have been applied, or may be applied later.

    Deadlines. Every call, including an asked one, must end within a bounded time: if the server does not respond, the call
    raises AwayError after a deadline. The kernel cannot interrupt a call. For `wait`, the deadline comes on top of
    `timeout_s`; for `load`, `save` and `trim`, it may apply to each step instead of the whole call.

    Durability. No call may return a batch, an index, a term or a snapshot before it is as durable as the log promises.
    This includes what other members wrote, and a batch that a repeated `append` finds by its mark: members serve it to
    clients immediately. If the log promises replication, a write that only the primary has must stay invisible.

    Retention. Only `trim` removes batches and their marks, and only `save` replaces the snapshot. Nothing expires, and
    nothing is evicted to limit the log's length or memory. A full log refuses the write instead.

    Chain. A log that can lose batches, in a failover or a restore, should give each batch a `chain`: a hash of the batch's
    index, term and mark and of the previous batch's chain, which never changes. Without one, a member misses the loss if a
    repeated mark gets the same index and term again. In a log with a chain, `load` returns a `ChainedPosition`, and `save`
    refuses a position whose chain is neither 0 nor that of its batch.
    """

    #: The same for all members that share this log, and different for every log. 64 bits, unsigned, not 0.
    cluster_id: int

    def append(self, after: int, mark: int, count: int, data: bytes) -> View:
        """Add a batch of `count` entries, durably: on return it is as safe as the log promises.

        The batch gets the next `count` indices without a gap, and the current term. If a batch with this mark is in the
        log, nothing is added: after an AwayError, the kernel repeats the call. This holds even if an earlier call takes
        effect late. Therefore the call fails with TrimmedError if any entry after index `after` has been trimmed.

        An idle member also repeats a mark every few seconds, to test whether the log accepts writes. So a repeated call
        should fail or wait whenever a new batch would.

        Returns what `read(after)` returns then. The data of the new batch may be empty.
        """
        ...

    def read(self, after: int) -> View:
        """The batches with entries after index `after`, and the one with that entry, in order and without a gap.

        A part of them is enough, if it includes a new one. `last` must include everything that any member's `append`
        has added before this call. The data of a batch may be empty if its last entry is `after`.
        """
        ...

    def attend(self, member: int) -> Sequence[int]:
        """Record that this member is alive. Returns the IDs of the members that have called this in the last few seconds.

        Called about once a second. If the leader is not among them, this member becomes the leader, and a new term
        begins, one higher than the last.
        """
        ...

    def leave(self, member: int) -> None:
        """Record that this member is stopping. If it is the leader, another may take over immediately."""
        ...

    def post(self, letters: Sequence[tuple[int, bytes]]) -> None:
        """Send messages to other members: (member, message).

        Messages may be lost, for example when a connection breaks or the receiver does not wait for them; they need not be
        durable. A healthy log delivers them in order.
        """
        ...

    def wait(self, member: int, timeout_s: float) -> Sequence[bytes]:
        """Wait until the log may have new entries or messages for `member` have come, at most for `timeout_s`.

        Another member's `append` ends the wait. It may also end early for no reason, so a log may poll.
        Returns the messages, each only once.
        """
        ...

    def load(self, write: Callable[[bytes], object]) -> Position | None:
        """Write the newest snapshot in parts, and return its position; None if there is none."""
        ...

    def save(self, position: Position, parts: Iterator[bytes]) -> bool:
        """Replace the snapshot, atomically, unless the saved one is as new. Returns whether it was replaced.

        The parts are made as they are read, so a log may take them slowly.
        Raises TrimmedError, with nothing changed, if the log has no such position, or not any more.
        """
        ...

    def trim(self, index: int) -> None:
        """Remove batches that only have entries before `index`. The snapshot must include that entry."""
        ...

    def close(self) -> None:
        """End the calls in progress on other threads, and release everything. May be called twice."""
        ...


class PendingCall(Protocol):
    """A call that has been sent to the log's server."""

    def fileno(self) -> int:
        """The socket that becomes readable with the response.

        The kernel calls `view` only then, so the socket must also become readable when the call's deadline passes: shut it
        down from a timer, for example.
        """
        ...

    def view(self) -> View | None:
        """The response, or None until it is complete. Never waits. Raises what the call raises."""
        ...


@runtime_checkable
class AskableLog(SharedLog, Protocol):
    """Optional non-blocking forms of `append` and `read`, for a log on a server. They save the cost of a thread switch.

    Both return None if the call cannot be sent without waiting, for example before there is a connection. The kernel then
    calls `append` or `read` on their threads. Otherwise the same call does not come again before its response is
    complete; any other may.
    """

    def ask_append(self, after: int, mark: int, count: int, data: bytes) -> PendingCall | None: ...

    def ask_read(self, after: int) -> PendingCall | None: ...


@runtime_checkable
class TimedLog(SharedLog, Protocol):
    """A log with a clock of its own. Without one, the TTLs of leases and keys stand still while no member runs."""

    def clock(self) -> float:
        """The log's time of day at some moment during the call, in Unix seconds. Called on the thread of `read`."""
        ...


@dataclass(frozen=True, slots=True)
class SharedLogOptions:
    """The kernel's settings for a shared log. `options` is the plugin's own table, as an `options_type` object."""

    log: Logger
    options: Any = None


@dataclass(frozen=True, slots=True)
class OrderPlugin:
    """The declaration of an order plugin. It has one of the two openers.

    `open_consensus` raises ValueError for a log that contradicts itself. `open_shared_log` may block, and raises
    AwayError or SharedLogError; it creates what is missing.
    """

    name: str
    summary: str
    open_consensus: Callable[[ConsensusOptions], Consensus] | None = None
    open_shared_log: Callable[[SharedLogOptions], SharedLog] | None = None
    options_type: type | None = None
    api_version: int = field(default=ORDER_API_VERSION)
