"""The stored end of a lease, which tells how much of its TTL has passed while no member was running.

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
BOOT_ID_MAX: Final = 2**18 - 1
#: More than twice any uptime plus the longest TTL.
BOOT_SPAN_MS: Final = 2**45


class Deadline(NamedTuple):
    """One moment by two clocks: the time of day, which can jump, and the time since boot, which a reboot resets.

    `boot_ms` counts from the boot ID times BOOT_SPAN_MS, because a third field would need a new cluster version.
    Release 0.6 wrote the ID 0. Over a shared log, the second clock is that of the log: Unix milliseconds, with the ID 0.
    """

    unix_ms: int
    boot_ms: int


def split_boot(deadline: Deadline) -> tuple[int, int]:
    """The boot ID, and the milliseconds since that boot, which may be negative."""
    boot_id = round(deadline.boot_ms / BOOT_SPAN_MS)
    return boot_id, deadline.boot_ms - boot_id * BOOT_SPAN_MS


def encode_deadline(deadline: Deadline) -> bytes:
    return _DEADLINE.pack(deadline.unix_ms, deadline.boot_ms)


def decode_deadline(data: bytes) -> Deadline:
    """Raises EntryError."""
    if len(data) != DEADLINE_BYTES:
        raise EntryError(f"malformed lease deadline of {len(data)} bytes")
    unix_ms, boot_ms = _DEADLINE.unpack(data)
    return Deadline(unix_ms, boot_ms)
