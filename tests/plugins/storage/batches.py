"""Revision records and write batches for the tests of state stores."""

from __future__ import annotations

from trimaran.api.wire import encode_kv
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision


def record(main: int, sub: int = 0, key: bytes = b"k", value: bytes = b"v") -> Revision:
    return Revision(main, sub, key, main, 1, 0, False, encode_kv(key, main, main, 1, value, 0))


def batch(*records: Revision, **pairs: bytes) -> WriteBatch:
    made = WriteBatch()
    made.revisions.extend(records)
    for key, value in pairs.items():
        made.put("meta", key.encode(), value)
    return made
