"""Decodes the result of the schema's function `packed_view`: a header, then each batch with its data."""

from __future__ import annotations

from struct import Struct
from typing import Final

from trimaran.hooks.order import Batch, SharedLogError, View

#: Term, leader, trimmed index, and the last index and mark of the newest batch. Together they identify a state of the log.
HEADER: Final = Struct(">qqqqq")
#: Last index, number of entries, term, mark, size of the data.
_BATCH: Final = Struct(">qiqqi")


def decode_view(packed: bytes) -> View:
    if not packed:
        raise SharedLogError("the head table has no row: restore a backup of the schema")
    term, leader, trimmed, newest, _ = HEADER.unpack_from(packed)
    batches, offset = [], HEADER.size
    while offset < len(packed):
        last, count, batch_term, mark, size_bytes = _BATCH.unpack_from(packed, offset)
        offset += _BATCH.size + size_bytes
        batches.append(Batch(last, count, batch_term, mark, packed[offset - size_bytes : offset]))
    batches.sort()  # here, because an ordered aggregate would copy the data once more
    return View(newest, term, leader, trimmed, batches)
