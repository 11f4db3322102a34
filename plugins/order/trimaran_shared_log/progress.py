"""How far a member has come in a shared log: what a restarted member needs to continue without the snapshot."""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from trimaran.hooks.order import Position, View

_LAYOUT: Final = Struct(">6Q")


class Progress(NamedTuple):
    """The last applied entry, the last snapshot that the member knows, and the size of the entries since then.

    Without the last three, a leader that restarts often would never save a snapshot, nor trim the log.
    """

    position: Position
    snapshot_index: int
    snapshot_bytes: int
    bytes_since: int = 0

    def encode(self) -> bytes:
        return _LAYOUT.pack(*self.position, self.snapshot_index, self.snapshot_bytes, self.bytes_since)


def decode_progress(data: bytes) -> Progress:
    index, term, mark, *snapshot = _LAYOUT.unpack(data)
    return Progress(Position(index, term, mark), *snapshot)


def objection(view: View, position: Position) -> str:
    """Why a member cannot continue from `position`; empty if it can. `view` is the result of `read(position.index)`."""
    index, term, mark = position
    if index < view.trimmed:
        return f"the log has been trimmed beyond entry {index}"
    there = next((batch for batch in view.batches if batch.last - batch.count < index <= batch.last), None)
    if there is None:
        return f"the log does not have entry {index}"
    if (there.term, there.mark) != (term, mark):
        return f"the log has a different entry {index}: it was restored, or lost entries in a failover"
    return ""
