"""Decodes and verifies the result of the schema's function `chained_view`: a header, then each batch with its data.

chain.py defines the checksum and the chain. The first batch of a view has no predecessor in it; the kernel compares that
one with the member's position.
"""

from __future__ import annotations

from hashlib import sha256
from struct import Struct
from typing import Final

from trimaran import crc32c
from trimaran.hooks.order import Batch, SharedLogError, View

#: Term, leader, trimmed index, and the last index and chain of the newest batch. Together they identify a state of the log.
HEADER: Final = Struct(">qqqqq")
#: Last index, number of entries, term, mark, checksum, chain, size of the data.
_BATCH: Final = Struct(">qiqqqqi")
#: The previous chain, and then the fields of `_BATCH` up to the checksum.
_LINK: Final = Struct(">qqiqqq")
_MARK_AND_COUNT: Final = Struct(">qi")
_NO_CHECKSUM: Final = -1


def checksum_of(mark: int, count: int, data: bytes) -> int:
    checksum: int = crc32c.extend(crc32c.value(_MARK_AND_COUNT.pack(mark, count)), data)
    return checksum


def decode_view(packed: bytes, after: int, own_mark: int = -1) -> View:
    """The batch that ends at `after` and the one with `own_mark` have no data. Raises SharedLogError for a damaged batch."""
    if not packed:
        raise SharedLogError("the head table has no row: restore a backup of the schema")
    term, leader, trimmed, newest, _ = HEADER.unpack_from(packed)
    batches: list[Batch] = []
    previous_last = previous_chain = 0
    for last, count, batch_term, mark, checksum, chain, data in _rows(packed):
        if last > after and mark != own_mark and checksum not in (_NO_CHECKSUM, checksum_of(mark, count, data)):
            raise _damaged(f"the batch that ends at entry {last} has a wrong checksum")
        if last - count != previous_last:
            if previous_last >= trimmed and (batches or not after):
                raise _damaged(f"the batch that ends at entry {last} does not follow entry {previous_last}")
        elif chain >= 0 and chain != _link(previous_chain, last, count, batch_term, mark, checksum):
            raise _damaged(f"the batch that ends at entry {last} does not match the hash chain")
        batches.append(Batch(last, count, batch_term, mark, data, abs(chain)))
        previous_last, previous_chain = last, chain
    return View(newest, term, leader, trimmed, batches)


def _rows(packed: bytes) -> list[tuple[int, int, int, int, int, int, bytes]]:
    rows, offset = [], HEADER.size
    while offset < len(packed):
        last, count, term, mark, checksum, chain, size_bytes = _BATCH.unpack_from(packed, offset)
        offset += _BATCH.size + size_bytes
        rows.append((last, count, term, mark, checksum, chain, packed[offset - size_bytes : offset]))
    rows.sort()  # here, because an ordered aggregate would copy the data once more
    return rows


def _link(*fields: int) -> int:
    return int.from_bytes(sha256(_LINK.pack(*fields)).digest()[:8]) >> 1 | 1


def _damaged(reason: str) -> SharedLogError:
    return SharedLogError(f"the log in the database is damaged: {reason}: fail over to a standby, or restore a backup")
