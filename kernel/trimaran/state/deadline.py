"""The stored end of a lease, which tells a lone member how much of the TTL has passed while it was not running.

The proposer reads the clocks, and the entry carries the result. Apply only stores it.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from trimaran.state.entry import EntryError
from trimaran.state.version import Version

DEADLINES_SINCE: Final = Version(3, 7, 6)
_DEADLINE: Final = Struct(">qq")
DEADLINE_BYTES: Final = _DEADLINE.size


class Deadline(NamedTuple):
    """One moment by two clocks: the time of day, which can jump, and the time since boot, which a reboot resets."""

    unix_ms: int
    boot_ms: int


def encode_deadline(deadline: Deadline) -> bytes:
    return _DEADLINE.pack(deadline.unix_ms, deadline.boot_ms)


def decode_deadline(data: bytes) -> Deadline:
    """Raises EntryError."""
    if len(data) != DEADLINE_BYTES:
        raise EntryError(f"malformed lease deadline of {len(data)} bytes")
    unix_ms, boot_ms = _DEADLINE.unpack(data)
    return Deadline(unix_ms, boot_ms)
