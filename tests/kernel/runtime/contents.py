"""Writes made-up content to a state store, and reads it back."""

from contextlib import closing

from trimaran.api.wire import encode_kv
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.state import meta
from trimaran.state.cluster_version import VERSION_KEY, encode_version

BUCKETS = (meta.BUCKET, "leases", "users")


def record(main, sub=0, value=b"value"):
    key = b"key%d" % (main % 50)
    return Revision(main, sub, key, 2, main, main % 3, False, encode_kv(key, 2, main, main, value, main % 3))


def commit(state, records=(), dropped=(), version=None, **pairs):
    batch = WriteBatch()
    batch.add(list(records))
    batch.dropped, batch.pairs = list(dropped), pairs
    if version is not None:
        batch.put(meta.BUCKET, VERSION_KEY, encode_version(version))
    state.commit(batch)


def by_reads(state, *, has_values=True):
    records, start, read = [], (0, 0), state.revisions if has_values else state.index_records
    while page := read(start, 37):
        records += page
        start = (page[-1].main, page[-1].sub + 1)
    return {bucket: list(state.scan(bucket)) for bucket in BUCKETS}, records


def by_snapshot(state):
    with closing(state.snapshot()) as snapshot:
        pairs = {bucket: list(snapshot.scan(bucket)) for bucket in snapshot.buckets()}
        return {bucket: [] for bucket in BUCKETS} | pairs, list(snapshot.revisions())
