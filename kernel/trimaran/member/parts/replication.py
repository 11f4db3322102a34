"""The member's side of the two ways to replicate entries, behind one interface.

With a consensus, each member stores the log (`LocalLog`). With a shared log, the entries are stored elsewhere, and the
members are whichever processes are running (trimaran_server.shared_log.replication).
"""

from __future__ import annotations

from typing import Final, Protocol

from trimaran.member.base.config import MemberConfig
from trimaran.order import Consensus, Message, Order, ProgressState
from trimaran.state.entry import Kind
from trimaran.state.machine import Machine

#: Arguments for `consensus_for`.
CHANGING_MEMBERS: Final = "members cannot be added, changed or removed"
MOVING_LEADER: Final = "leadership cannot be moved"

#: Above this size, the log is truncated even before `snapshot_count` entries. A single member then keeps none of it;
#: others keep half, for followers that lag a little.
LOG_BYTES_MAX = 64 * 1024 * 1024
LOG_BYTES_MAX_ALONE: Final = 4 * 1024 * 1024
#: Up to this size, a leader keeps the entries that a member needs while it catches up, also after a snapshot.
KEPT_BYTES_MAX = 256 * 1024 * 1024
KEPT_ENTRIES_MAX = 1_000_000
#: Up to this size, a single member keeps the entries that its backup lacks, so that a restart leaves no gap. It is what
#: the journal loads at a start.
UNREAD_BYTES_MAX = 32 * 1024 * 1024
UNREAD_ENTRIES_MAX = 100_000


class Replication(Protocol):
    #: The entry by which a member publishes its name and URLs.
    publish_kind: Kind
    #: Set by the runtime: the log must not grow for the sake of other members.
    is_disk_low: bool
    #: The index after which a reader of the log, such as the backup, still needs the entries. None without a reader.
    unread_after: int | None

    def consensus_for(self, operation: str) -> Consensus:
        """The consensus, for an operation that needs one. Otherwise raises an ApiError that includes `operation`."""
        ...

    def step(self, message: Message) -> None:
        """Handle a message from another member. Raises ProtocolError."""
        ...

    def peer_lost(self, peer: int) -> None: ...

    def log_written(self, size_bytes: int) -> None: ...

    def log_replaced(self) -> None:
        """A snapshot has replaced the log."""
        ...

    def truncation_due(self, machine: Machine) -> tuple[int, int] | None:
        """(index, term) up to which the stored log may be truncated once the state is durable; None if not due."""
        ...

    def truncate(self, index: int) -> None:
        """The state up to `index` is durable and the stored log is truncated: drop the entries from memory too."""
        ...


class LocalLog:
    """A member's own log. Keeps recently applied entries for lagging members. `size_bytes` is its size in memory."""

    def __init__(self, order: Order, config: MemberConfig) -> None:
        consensus = order.consensus
        assert consensus is not None, "a shared log has its own Replication"
        self.publish_kind = Kind.PUBLISH
        self.is_disk_low = False
        self.unread_after: int | None = None
        self._consensus: Consensus = consensus
        self._config = config
        self.size_bytes = consensus.tail_bytes()

    def consensus_for(self, operation: str) -> Consensus:  # noqa: ARG002
        return self._consensus

    def step(self, message: Message) -> None:
        self._consensus.step(message)

    def peer_lost(self, peer: int) -> None:
        self._consensus.report_unreachable(peer)

    def log_written(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes

    def log_replaced(self) -> None:
        self.size_bytes = self._consensus.tail_bytes()

    def truncation_due(self, machine: Machine) -> tuple[int, int] | None:
        """Due when `snapshot_count` entries, or LOG_BYTES_MAX bytes of them, have been applied."""
        consensus = self._consensus
        alone = len(machine.members) == 1
        applied = machine.applied_index
        behind = applied - consensus.first_index + 1
        catch_up = self._config.catch_up_entries
        if behind >= self._config.snapshot_count + catch_up:
            index = applied - catch_up
        elif self.size_bytes > (LOG_BYTES_MAX_ALONE if alone else LOG_BYTES_MAX) and behind > 0:
            index = applied if alone else min(applied, consensus.index_before(LOG_BYTES_MAX // 2))
            if index < consensus.first_index:
                return None  # a single entry is larger than the part to keep
        else:
            return None
        if alone and not self.is_disk_low:
            index = self._needed_by_reader(index)
            if index < consensus.first_index:
                return None
        kept = index if self.is_disk_low else self._needed_by_others(index)
        is_within_bounds = self.size_bytes <= KEPT_BYTES_MAX and behind <= KEPT_ENTRIES_MAX
        if kept < index and kept - consensus.first_index + 1 < self._config.snapshot_count and is_within_bounds:
            return None  # too little to be worth a sync
        return kept, consensus.term_at(kept)

    def _needed_by_reader(self, index: int) -> int:
        """The highest index up to `index` after which the log has all that its reader still needs.

        A reader that is too far behind does not count, because the log must not grow while a backup is unreachable.
        """
        unread_after, consensus = self.unread_after, self._consensus
        if unread_after is None or unread_after < consensus.first_index - 1:
            return index
        if self.size_bytes > UNREAD_BYTES_MAX and unread_after < consensus.index_before(UNREAD_BYTES_MAX):
            return index
        if consensus.applied - unread_after > UNREAD_ENTRIES_MAX:
            return index
        return min(index, unread_after)

    def _needed_by_others(self, index: int) -> int:
        """The highest index up to `index` after which the log has all that responsive members still need.

        If the log has outgrown its bounds, members that need more than three quarters of them get a snapshot.
        """
        consensus = self._consensus
        oldest = consensus.first_index - 1
        if self.size_bytes > KEPT_BYTES_MAX or consensus.applied - oldest > KEPT_ENTRIES_MAX:
            oldest = max(consensus.index_before(KEPT_BYTES_MAX * 3 // 4), consensus.applied - KEPT_ENTRIES_MAX * 3 // 4)
        for progress in consensus.status().progress:
            has = progress.match if progress.state is ProgressState.REPLICATE else progress.next - 1
            if has >= oldest and (progress.active or progress.state is ProgressState.SNAPSHOT):
                index = min(index, has)
        return index

    def truncate(self, index: int) -> None:
        self._consensus.compact(index)
        self.size_bytes = self._consensus.tail_bytes()
