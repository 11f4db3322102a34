"""A small history with known hashes, and a reference for etcd's hash."""

from __future__ import annotations

from collections.abc import Container

from tests.kernel.mvcc.model import Model, Record
from tests.kernel.mvcc.stores import apply, delete, new_store, put
from trimaran import crc32c
from trimaran.api.wire import encode_kv
from trimaran.mvcc.compaction import Compaction
from trimaran.mvcc.revision import revision_key
from trimaran.mvcc.store import Store

Position = tuple[int, int]


def seven_revisions() -> Store:
    store = new_store()
    apply(store, put(b"a", b"1"))
    apply(store, put(b"b", b"2"))
    apply(store, put(b"a", b"3"))
    apply(store, delete(b"b"))
    apply(store, put(b"c", b"x" * 300))
    apply(store, put(b"d", b"4"), put(b"e", b"5"))
    return store


def compact(store: Store, revision: int) -> None:
    compaction = Compaction(store, revision)
    while not compaction.step(3):
        pass


def seven_model() -> Model:
    model = Model()
    for ops in (
        [put(b"a", b"1")],
        [put(b"b", b"2")],
        [put(b"a", b"3")],
        [delete(b"b")],
        [put(b"c", b"x" * 300)],
        [put(b"d", b"4"), put(b"e", b"5")],
    ):
        model.apply(ops)
    return model


def oracle(
    model: Model, positions: Container[Position], compact_revision: int, revision: int, *, for_compaction: bool = False
) -> int:
    """hash.go kvHasher over all stored records; the revisions to keep are from key_index.go keep, or compact."""
    newest: dict[bytes, Record] = {}
    for record in model.history:
        if record.main <= revision:
            newest[record.kv.key] = record
    keep = {
        (record.main, record.sub)
        for record in newest.values()
        if not record.tombstone or (for_compaction and record.main == revision)
    }
    data = b"key"
    for record in model.history:
        position = (record.main, record.sub)
        if position not in positions or record.main > revision:
            continue
        if record.main <= compact_revision and keep and position not in keep:
            continue
        if record.main == compact_revision and record.tombstone:
            continue
        data += revision_key(*position, record.tombstone) + encode_kv(*record.kv)
    value: int = crc32c.value(data)
    return value
