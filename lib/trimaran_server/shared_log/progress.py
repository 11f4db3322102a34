"""A member's progress in a shared log: what a restarted member needs to continue without the snapshot."""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from trimaran.hooks.order import Batch, ChainedPosition, Position, View, chain_of

#: In a log without a chain, one batch does not identify a history: after a failover that lost it, its writer may repeat it
#: with the same mark, and it may get the same index and term after different entries. A writer repeats at most two, its
#: last batch and its probe, so this many batches match only by a coincidence that involves more than eight members.
EARLIER_BATCHES_MAX: Final = 16

_LAYOUT: Final = Struct(">7Q")
_POSITION: Final = Struct(">3Q")


class Progress(NamedTuple):
    """The last applied entry, the last snapshot that the member knows, and the size of the entries since then.

    Without the snapshot and the size, a leader that restarts often would never save a snapshot, nor trim the log.
    If `position` has no chain, `earlier` has a position in each of the batches that were applied before, oldest first.
    """

    position: Position
    snapshot_index: int
    snapshot_bytes: int
    bytes_since: int = 0
    earlier: tuple[Position, ...] = ()

    def encode(self) -> bytes:
        position = self.position
        fixed = _LAYOUT.pack(*position, chain_of(position), self.snapshot_index, self.snapshot_bytes, self.bytes_since)
        return fixed + b"".join([_POSITION.pack(*each) for each in self.earlier])


def decode_progress(data: bytes) -> Progress:
    index, term, mark, chain, snapshot_index, snapshot_bytes, bytes_since = _LAYOUT.unpack_from(data)
    earlier = tuple(Position(*each) for each in _POSITION.iter_unpack(data[_LAYOUT.size :]))
    return Progress(ChainedPosition(index, term, mark, chain), snapshot_index, snapshot_bytes, bytes_since, earlier)


def differs(batch: Batch, position: Position) -> bool:
    """Whether the position belongs to another history than the batch that has its index."""
    if batch.term != position.term or batch.mark != position.mark:
        return True
    return batch.chain != 0 and chain_of(position) not in (0, batch.chain)


def objection(view: View, position: Position) -> str:
    """Why a member cannot continue from `position`; empty if it can. `view` must have that entry if the log does."""
    index = position.index
    if index < view.trimmed:
        return f"the log has been trimmed beyond entry {index}"
    there = next((batch for batch in view.batches if batch.last - batch.count < index <= batch.last), None)
    if there is None:
        return f"the log does not have entry {index}"
    if differs(there, position):
        return f"the log has a different entry {index}: it was restored, or lost entries in a failover"
    return ""
