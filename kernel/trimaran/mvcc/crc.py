"""Extends a CRC-32C from a summary of the data, without the data.

A CRC is the remainder of a polynomial, so crc(a + b) = crc(a) * x^(8 * len(b)) + crc(b). The highest bit stands for x^0.
"""

from __future__ import annotations

from typing import Final

from trimaran import crc32c

_POLYNOMIAL: Final = 0x82F63B78
_ONE: Final = 0x80000000
_ALL_BITS: Final = 0xFFFFFFFF


def summary(data: bytes) -> tuple[int, int]:
    """The CRC of the data, and x^(8 * len(data))."""
    # Each zero byte multiplies by x^8. The library inverts what it takes and what it returns.
    return crc32c.value(data), crc32c.extend(_ONE ^ _ALL_BITS, bytes(len(data))) ^ _ALL_BITS


def extend(value: int, summarized: tuple[int, int]) -> int:
    """Like `crc32c.extend`, with the summary in place of the data."""
    result, factor = summarized
    for power in range(32):
        if value & (_ONE >> power):
            result ^= factor
        factor = (factor >> 1) ^ (_POLYNOMIAL if factor & 1 else 0)
    return result


def join(first: tuple[int, int], second: tuple[int, int]) -> tuple[int, int]:
    """The summary of the first data followed by the second."""
    return extend(first[0], second), extend(first[1], (0, second[1]))
