"""The interface between a member and the order of its entries.

The member feeds an order with proposals, reads and ticks, and takes Readys from it. No method waits or does I/O.
Invariants: every member gets the same entries, with the same indices and terms, without a gap; an entry in
`Ready.committed` is never lost; terms never decrease; there is at most one leader a term.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Protocol

from trimaran.order.conf_change import ConfChange
from trimaran.order.ready import CoreStatus, Message, Ready
from trimaran.order.types import ConfState, Entry, Role, SnapshotMeta

#: Above any index.
UNKNOWN: Final = (1 << 63) - 1


class Order(Protocol):
    """The interface of every replication backend. The leader tracks lease expiry and makes cluster-wide decisions."""

    @property
    def id(self) -> int:
        """This member."""
        ...

    @property
    def consensus(self) -> Consensus | None:
        """This order, if the members agree on it among themselves."""
        ...

    @property
    def term(self) -> int: ...

    @property
    def role(self) -> Role: ...

    @property
    def leader(self) -> int:
        """0 if unknown."""
        ...

    @property
    def commit(self) -> int:
        """The last entry known to be committed."""
        ...

    @property
    def forwards_to(self) -> int:
        """The member that proposals are forwarded to; 0 if they are not forwarded."""
        ...

    def propose(self, payloads: Sequence[bytes]) -> None:
        """Add `payloads` to the order, all or none. Each gets at most one place.

        Raises ProposalDropped if nothing was added. Success is not a guarantee.
        """
        ...

    def read_index(self, context: bytes) -> None:
        """Ask for the index that must be applied before a read that starts now.

        Ready.reads has the response with `context`, which must be unique, even after restarts. Raises LeaderUnknown.
        """
        ...

    def index_at_once(self) -> int:
        """The index that a read must have applied, if this is known without asking others; otherwise UNKNOWN."""
        ...

    def tick(self) -> None:
        """A heartbeat interval has passed."""
        ...

    def has_ready(self) -> bool: ...

    def ready(self) -> Ready:
        """Take everything new since the last call."""
        ...

    def persisted(self, number: int) -> None:
        """The writes of Ready `number`, and of all earlier ones, are durable."""
        ...

    def applied_to(self, index: int) -> None:
        """The committed entries up to `index` are applied."""
        ...

    def status(self) -> CoreStatus: ...


class Consensus(Order, Protocol):
    """An order on which the members agree by messages, each with its own copy of the log."""

    @property
    def conf(self) -> ConfState:
        """The configuration after the last applied change."""
        ...

    @property
    def first_index(self) -> int:
        """The first entry in memory; `last_index` + 1 if there is none."""
        ...

    @property
    def last_index(self) -> int: ...

    @property
    def installing(self) -> SnapshotMeta | None:
        """The snapshot that replaces the log, until it is durable."""
        ...

    def decode(self, data: bytes) -> Message:
        """The inverse of `Message.encode`. Raises ValueError."""
        ...

    def step(self, message: Any) -> None:
        """Process a message that `decode` has returned. Raises ProtocolError for one that no correct member sends."""
        ...

    def report_unreachable(self, member: int) -> None: ...

    def report_snapshot(self, member: int, ok: bool) -> None:
        """The transfer of a snapshot to `member` has ended."""
        ...

    def announcement(self, asked: Any) -> Message:
        """The message that announces a snapshot of the current state to the receiver of `asked`."""
        ...

    def propose_conf_change(self, change: ConfChange) -> None:
        """Raises ProposalDropped, ConfChangePending, ConfChangeError."""
        ...

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a committed change, before `applied_to` is called for its entry. Returns the new configuration."""
        ...

    def transfer_leader(self, to: int) -> None:
        """Raises LeaderUnknown, TransferRefused."""
        ...

    # The log in memory.

    @property
    def applied(self) -> int: ...

    def tail(self, after: int, last: int) -> list[Entry]:
        """The entries (after, last] that are in memory."""
        ...

    def term_at(self, index: int) -> int: ...

    def index_before(self, size_bytes: int) -> int:
        """The first index after which the log has at most `size_bytes` of payload."""
        ...

    def tail_bytes(self) -> int: ...

    def compact(self, index: int) -> None:
        """Drop entries up to `index` from memory. Raises ValueError above the applied index."""
        ...
