"""The deadlines of leases in an etcd database, so that a TTL keeps running between a snapshot and its restore.

They are in the bucket "meta", where etcd and older releases ignore unknown keys. etcd keeps those keys while it renews the
leases, so each page begins with the snapshot's position in the log, and is valid only while the database is at that position.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import count, islice
from struct import Struct
from typing import Final

from trimaran.state import leases
from trimaran.state.deadline import DEADLINE_BYTES
from trimaran.state.dump import DumpError

_PREFIX: Final = b"trimaranDeadlines/"
_RECORD: Final = Struct(f"8s{DEADLINE_BYTES}s")  # the lease's key in its bucket, and its deadline
_PAGE_RECORDS: Final = 160
_Pair = tuple[bytes, bytes]


def deadline_pages(lease_pairs: Iterable[_Pair], etcd_meta: Mapping[bytes, bytes]) -> Iterator[_Pair]:
    """The pairs to add to etcd's bucket "meta", for those of trimaran's bucket "leases"."""
    records = (key + deadline for key, value in lease_pairs if (deadline := leases.stored_deadline(value)))
    numbers = count()
    while page := b"".join(islice(records, _PAGE_RECORDS)):
        yield _PREFIX + next(numbers).to_bytes(4), _position(etcd_meta) + page


def with_deadlines(lease_pairs: Iterable[_Pair], etcd_meta: Mapping[bytes, bytes]) -> list[_Pair]:
    """The reverse of `deadline_pages`. Raises DumpError."""
    position = _position(etcd_meta)
    deadlines: dict[bytes, bytes] = {}
    for key, page in etcd_meta.items():
        if key.startswith(_PREFIX) and page.startswith(position):
            if (len(page) - len(position)) % _RECORD.size:
                raise DumpError(f"bucket 'meta', key {key!r}: a page of lease deadlines cannot have {len(page)} bytes")
            deadlines.update(_RECORD.iter_unpack(page[len(position) :]))
    return [(key, leases.restored_value(value, deadlines.get(key, b""))) for key, value in lease_pairs]


def _position(etcd_meta: Mapping[bytes, bytes]) -> bytes:
    return etcd_meta.get(b"consistent_index", bytes(8)) + etcd_meta.get(b"term", bytes(8))
