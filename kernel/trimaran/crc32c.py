"""CRC-32C (Castagnoli), as etcd's HashKV defines it. The standard library has only the other polynomial.

fastcrc calls it `iscsi`. It reads any buffer in place, and releases the GIL for 16 KiB or more.
"""

from collections.abc import Callable

from fastcrc.crc32 import iscsi

#: The checksum of some data.
value: Callable[[bytes], int] = iscsi


def extend(checksum: int, data: bytes) -> int:
    """The checksum of earlier data, which has `checksum`, followed by `data`."""
    return iscsi(data, checksum)
