"""What a host and its clients agree on about the counters that validate cached reads (read_cache.py).

A client that connects to the socket `counters` gets two descriptors: memory with a counter for each hash of a key, and a
*lifeline*, a socket that carries no data. The counters count only while its other end is open, so a killed host leaves
nothing valid behind. The memory has no name, so no clean-up or restore of files can truncate or replace it.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

SOCKET: Final = "counters"
#: Sent with the descriptors. Change it with anything else in this file.
FORMAT: Final = b"1"
_SLOTS: Final = 1 << 16
SIZE_BYTES: Final = 8 * _SLOTS


def slot_of(key: bytes) -> int:
    return crc32(key) % _SLOTS
