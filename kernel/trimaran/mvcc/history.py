"""The older positions of one key, packed: (main, sub, tombstone?) in 16 bytes each, ascending.

A bytearray instead of objects: appending is amortised O(1), searching O(log n), and the garbage collector ignores it.
(It would track an `array`; with a million of them, a full collection takes long enough to cause an election.) Owns only
the packing; the index knows the meaning of positions.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

_POSITION: Final = Struct("=QQ")
_TWO_POSITIONS: Final = Struct("=QQQQ")
POSITION_BYTES: Final = _POSITION.size
_unpack_position: Final = _POSITION.unpack_from
_unpack_main: Final = Struct("=Q").unpack_from


def append(history: bytearray, main: int, sub: int, tombstone: bool) -> None:
    """Add a position, which must be greater than all before it."""
    history += _POSITION.pack(main, sub << 1 | tombstone)


def deletion(main: int, sub: int, tombstone_main: int, tombstone_sub: int) -> bytes:
    """The two positions that a deletion adds: the key's last record, and its tombstone."""
    return _TWO_POSITIONS.pack(main, sub << 1, tombstone_main, tombstone_sub << 1 | 1)


def position(history: bytearray, i: int) -> tuple[int, int, bool]:
    main, rest = _unpack_position(history, i * POSITION_BYTES)
    return main, rest >> 1, bool(rest & 1)


def main_at(history: bytearray, i: int) -> int:
    main: int = _unpack_main(history, i * POSITION_BYTES)[0]
    return main


def pop(history: bytearray) -> tuple[int, int, bool]:
    last = position(history, len(history) // POSITION_BYTES - 1)
    del history[-POSITION_BYTES:]
    return last


def count_until(history: bytearray, revision: int) -> int:
    """The number of positions with main <= revision; 0 for a negative revision."""
    low, high = 0, len(history) // POSITION_BYTES
    while low < high:  # not `bisect`: the memoryview that it needs costs more than searching a short history
        middle = (low + high) // 2
        main: int = _unpack_main(history, middle * POSITION_BYTES)[0]
        if main <= revision:
            low = middle + 1
        else:
            high = middle
    return low


def move_first(history: bytearray, n: int, target: list[tuple[int, int]]) -> None:
    """Remove the first n positions, and append their (main, sub) to `target`."""
    cut = n * POSITION_BYTES
    for offset in range(0, cut, POSITION_BYTES):
        main, rest = _unpack_position(history, offset)
        target.append((main, rest >> 1))
    del history[:cut]
