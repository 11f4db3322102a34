r"""Namespaces: a part of the store, the keys with a common prefix, that looks like a whole store.

The prefix is added to every key and range of a request, and removed from results. A range to the last key becomes one
to the end of the prefix, so nothing outside it is read or written. Revisions, leases and lease ids are those of the
whole store. So these reach beyond the prefix: compactions, revoking a lease that has keys elsewhere, and raw calls.

Invariant: every key sent starts with the prefix. An empty key is rejected here, as the server would reject it, because
with the prefix it would be a valid key.
Source: etcd client/v3/namespace (kv.go, watch.go, lease.go: behaviour).
"""

from __future__ import annotations

from dataclasses import replace
from typing import TypeVar

from trimaran.api import errors
from trimaran.api.keyrange import END_OF_KEYS, prefix_end
from trimaran_client.calls.backend import Backend, MappedWatch, View, WatchStream
from trimaran_client.data.requests import (
    Compare,
    Delete,
    Get,
    KeyLike,
    Op,
    Put,
    Txn,
    WatchFrom,
    encode_key,
    no_operation,
)
from trimaran_client.data.values import (
    DeleteResult,
    Event,
    KeyValue,
    LeaseInfo,
    OpResult,
    PutResult,
    RangePage,
    WatchBatch,
)
from trimaran_client.keys.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
    put_expiring,
)

Ranged = TypeVar("Ranged", Get, Delete, Compare)


class Prefix:
    """Adds and removes one prefix. Pure."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self._end = prefix_end(prefix)

    # -- requests

    def key(self, key: KeyLike) -> bytes:
        """Raises EmptyKey."""
        encoded = encode_key(key)
        if not encoded:
            raise errors.EmptyKey
        return self.prefix + encoded

    def end(self, end: KeyLike | None) -> bytes | None:
        encoded = b"" if end is None else encode_key(end)
        if not encoded:
            return None
        return self._end if encoded == END_OF_KEYS else self.prefix + encoded

    def ranged(self, request: Ranged) -> Ranged:
        return replace(request, key=self.key(request.key), end=self.end(request.end))

    def txn(self, txn: Txn) -> Txn:
        return Txn(
            tuple(self.ranged(each) for each in txn.compare),
            tuple(self.op(each) for each in txn.success),
            tuple(self.op(each) for each in txn.failure),
        )

    def op(self, op: Op) -> Op:
        if isinstance(op, Put):
            return op._replace(key=self.key(op.key))
        if isinstance(op, Txn):
            return self.txn(op)
        if isinstance(op, Get):
            return self.ranged(op)
        if isinstance(op, Delete):
            return self.ranged(op)
        raise no_operation(op)

    def watch(self, request: WatchFrom) -> WatchFrom:
        r"""Only in a watch, an empty key means the first possible key (b"\0")."""
        return replace(request, key=self.key(encode_key(request.key) or b"\0"), end=self.end(request.end))

    # -- results

    def kv(self, kv: KeyValue) -> KeyValue:
        return kv._replace(key=kv.key[len(self.prefix) :])

    def kvs(self, kvs: tuple[KeyValue, ...]) -> tuple[KeyValue, ...]:
        return tuple([self.kv(kv) for kv in kvs])

    def put_result(self, result: PutResult) -> PutResult:
        return result if result.prev_kv is None else result._replace(prev_kv=self.kv(result.prev_kv))

    def result(self, result: OpResult) -> OpResult:
        if isinstance(result, PutResult):
            return self.put_result(result)
        if isinstance(result, RangePage):
            return replace(result, kvs=self.kvs(result.kvs))
        if isinstance(result, DeleteResult):
            return replace(result, prev_kvs=self.kvs(result.prev_kvs))
        return replace(result, results=tuple([self.result(each) for each in result.results]))

    def batch(self, batch: WatchBatch) -> WatchBatch:
        return replace(batch, events=tuple([self._event(event) for event in batch.events]))

    def _event(self, event: Event) -> Event:
        prev_kv = None if event.prev_kv is None else self.kv(event.prev_kv)
        return Event(event.kind, self.kv(event.kv), prev_kv)

    def lease(self, info: LeaseInfo) -> LeaseInfo:
        """The lease, with only those of its keys that have the prefix."""
        size = len(self.prefix)
        return replace(info, keys=tuple([key[size:] for key in info.keys if key.startswith(self.prefix)]))


class NamespaceBackend(View):
    """See the module's docstring. A namespace inside another one has both prefixes, the outer one first."""

    def __init__(self, inner: Backend, prefix: KeyLike) -> None:
        super().__init__(inner)
        self.prefix = encode_key(prefix)
        self._prefix = Prefix(self.prefix)

    def over(self, inner: Backend) -> NamespaceBackend:
        return NamespaceBackend(inner, self.prefix)

    async def get(self, key: bytes) -> KeyValue | None:
        kv = await self.inner.get(self._prefix.key(key))
        return None if kv is None else self._prefix.kv(kv)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        return self._prefix.result(await self.inner.do(self._prefix.op(op), endpoint=endpoint))

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        put = request.put._replace(key=self._prefix.key(request.put.key))
        result, is_written = await put_expiring(self.inner, request._replace(put=put))
        return self._prefix.put_result(result), is_written

    async def watch(self, request: WatchFrom) -> WatchStream:
        return MappedWatch(self._prefix.batch, await self.inner.watch(self._prefix.watch(request)))

    async def lease_time_to_live(self, lease_id: int, *, keys: bool) -> LeaseInfo:
        return self._prefix.lease(await self.inner.lease_time_to_live(lease_id, keys=keys))


def unwrapped(backend: Backend, key: bytes) -> tuple[object, bytes]:
    """Identifies a key across all views of one client: an object that they share, and the key with its prefixes."""
    while isinstance(backend, View):
        key = backend.prefix + key if isinstance(backend, NamespaceBackend) else key
        backend = backend.inner
    return backend.lives or backend, key
