"""Applies a put with a TTL: grants a lease, writes the key with it, and drops the lease of the key's previous TTL.

Invariants: the lease is granted only if the key is written; only a lease without keys is dropped, and never a program's own.
"""

from __future__ import annotations

from typing import Final

from trimaran.api.ttl_lease import is_ttl_lease
from trimaran.mvcc.store import Store
from trimaran.mvcc.txn import WriteTxn
from trimaran.state import kv
from trimaran.state.deadline import DEADLINES_SINCE
from trimaran.state.expiring_entry import ExpiringEntry
from trimaran.state.leases import GENERATIONS_SINCE, Lessor
from trimaran.state.version import Version

_SKIPPED: Final = b"\x18\x01"


def put(txn: WriteTxn, lessor: Lessor, entry: ExpiringEntry, version: Version, index: int, answered: bool) -> bytes:
    """Return the ExpiringPutResponse without its header; then commit `txn`. After an ApiError, abort it."""
    store, request = txn.store, entry.request
    key, lease = request.put.key, request.put.lease
    if request.if_missing and txn.peek(key) is not None:
        return _SKIPPED
    body = kv.put(txn, request.put, answered)
    # If a downgrade has overtaken the entry, the lease is stored in the older format.
    generation = index if version >= GENERATIONS_SINCE else 0
    deadline = entry.deadline if version >= DEADLINES_SINCE else None
    # The grant is the last step that can fail, because aborting the transaction would not undo it.
    lessor.grant(lease, request.ttl_s, store.batch, generation, deadline)
    store.metrics.leases_granted += 1
    store.metrics.lease_ttls_s.observe(request.ttl_s)
    replaced = lessor.lease_of(key)
    lessor.attach(key, lease)
    _drop_if_unused(store, lessor, replaced)
    _drop_if_unused(store, lessor, entry.earlier_lease)
    return body


def _drop_if_unused(store: Store, lessor: Lessor, lease: int) -> None:
    if lease in lessor and not lessor.key_count(lease) and is_ttl_lease(lease):
        lessor.drop(lease, store.batch)
        store.metrics.leases_revoked += 1
