"""etcd's operations as methods, for any backend, in the async library that the backend uses.

Keys are text (UTF-8) or bytes, values are bytes; results are immutable (values.py). Errors are the classes of
`trimaran.api.errors`, one for each error of etcd; `error.retry_safe` is true if the request was definitely not applied.
Every method may be cancelled. A write that was cancelled after it started may still take effect.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import TypeVar, overload

from google.protobuf.message import Message

from trimaran.api.errors import EmptyKey
from trimaran.api.keyrange import KeyRange
from trimaran_client.auth import Auth
from trimaran_client.backend import Backend
from trimaran_client.cluster import Cluster
from trimaran_client.counting import Counters
from trimaran_client.detached import begin_closing
from trimaran_client.durations import whole_seconds
from trimaran_client.expiring import ExpiringPuts, checked_ttl
from trimaran_client.expiring_rpc import ExpiringPut
from trimaran_client.leasing import HeldLease, grant_lease, revoke_lease
from trimaran_client.maintenance import Maintenance
from trimaran_client.requests import (
    Compare,
    Delete,
    Get,
    KeyLike,
    Op,
    Order,
    Put,
    SortBy,
    Txn,
    WatchFrom,
    creation,
    encode_key,
    prefix_bounds,
    range_bounds,
)
from trimaran_client.responses import Responses
from trimaran_client.scanning import Scan
from trimaran_client.tasks import task_identity
from trimaran_client.timeouts import one_call
from trimaran_client.undo import times
from trimaran_client.undo.history import History
from trimaran_client.undo.revert import Revert, RevertRequest
from trimaran_client.undo.times import TimeLike
from trimaran_client.values import (
    DeleteResult,
    KeyValue,
    LeaseGrant,
    LeaseInfo,
    OpResult,
    PutResult,
    RangePage,
    TxnResult,
)
from trimaran_client.watching import Watch

M = TypeVar("M", bound=Message)


class BaseClient:
    """The methods of `Client` that the recipes are built from."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self._counters: Counters | None = None
        self._expiring = ExpiringPuts(backend)
        #: Set on a client that was opened with `await` (opening.py).
        self.closing: Callable[[], Awaitable[None]] | None = None

    async def aclose(self) -> None:
        """Close a client that was opened with `await`. `async with` closes its client at the end of the block."""
        if self.closing is None:
            raise RuntimeError(
                "aclose() is not supported here: this client closes with its `async with` block or its parent client"
            )
        begin_closing(self.backend, task_identity())
        await self.closing()

    @property
    def cluster(self) -> Cluster:
        """List, add, remove and change the members of the cluster."""
        return Cluster(self.backend)

    @property
    def maintenance(self) -> Maintenance:
        """Alarms, status, snapshots, defragmentation."""
        return Maintenance(self.backend)

    @property
    def auth(self) -> Auth:
        """Users, roles and permissions."""
        return Auth(self.backend)

    # -- reads

    async def get(
        self, key: KeyLike, *, revision: int = 0, serializable: bool = False, at: TimeLike | None = None
    ) -> KeyValue | None:
        """Read one key: the newest version, or that at `revision` or at the time `at`. None if it does not exist."""
        if not revision and not serializable and at is None:
            return await self.backend.get(encode_key(key))
        page = await self._range_at(Get(key, revision=revision, serializable=serializable), at)
        return page.kvs[0] if page.kvs else None

    async def get_range(
        self,
        start: KeyLike,
        end: KeyLike | None,
        *,
        limit: int = 0,
        revision: int = 0,
        sort_by: SortBy = "key",
        order: Order = "ascend",
        keys_only: bool = False,
        count_only: bool = False,
        serializable: bool = False,
        at: TimeLike | None = None,
    ) -> RangePage:
        """Read the keys in [start, end). With `end` None, read from `start` to the last key."""
        low, high = range_bounds(start, end)
        request = Get(
            low, high, limit, revision, sort_by, order, serializable, keys_only=keys_only, count_only=count_only
        )
        return await self._range_at(request, at)

    async def get_prefix(
        self,
        prefix: KeyLike,
        *,
        limit: int = 0,
        revision: int = 0,
        sort_by: SortBy = "key",
        order: Order = "ascend",
        keys_only: bool = False,
        count_only: bool = False,
        serializable: bool = False,
        at: TimeLike | None = None,
    ) -> RangePage:
        """Read all keys that start with `prefix`."""
        low, high = prefix_bounds(prefix)
        request = Get(
            low, high, limit, revision, sort_by, order, serializable, keys_only=keys_only, count_only=count_only
        )
        return await self._range_at(request, at)

    async def _range_at(self, request: Get, at: TimeLike | None) -> RangePage:
        if at is None:
            return await self.backend.range(request)
        if request.revision:
            raise ValueError("pass either `at` or `revision`, not both")
        with one_call(self.backend, "the read"):
            return await self.backend.range(replace(request, revision=await self.revision_at(at)))

    def scan(self, prefix: KeyLike, *, page_size: int = 1_000, revision: int = 0) -> Scan:
        """Iterate over all keys that start with `prefix`: `async for kv in client.scan("p/")`. Raises Compacted."""
        low, high = prefix_bounds(prefix)
        return Scan(self.backend, low, high, page_size, revision)

    async def request(self, request: Get) -> RangePage:
        """Read with any option that `Get` has."""
        return await self.backend.range(request)

    # -- writes

    async def put(
        self, key: KeyLike, value: bytes, *, lease: int = 0, prev_kv: bool = False, ttl_s: int | timedelta | None = None
    ) -> PutResult:
        """Store `value` under `key`.

        With `ttl_s`, the key gets a new lease, and is deleted after that many seconds unless it is put again.
        The lease that an earlier put with `ttl_s` gave the key is revoked, unless it has other keys.
        """
        if ttl_s is None:
            return await self.backend.put(Put(key, value, lease, prev_kv))
        result, _ = await self._expiring.put(ExpiringPut(Put(key, value, 0, prev_kv), checked_ttl(ttl_s, lease)))
        return result

    async def put_if_missing(
        self, key: KeyLike, value: bytes, *, lease: int = 0, ttl_s: int | timedelta | None = None
    ) -> bool:
        """Store `value` unless `key` exists, and return whether it was written. An existing key keeps its TTL."""
        if ttl_s is None:
            return (await self.backend.txn(creation(Put(key, value, lease)))).succeeded
        _, is_written = await self._expiring.put(ExpiringPut(Put(key, value), checked_ttl(ttl_s, lease), True))
        return is_written

    async def increment(self, key: KeyLike, by: int = 1, *, ttl_s: int | timedelta | None = None) -> int:
        """Atomically add `by` to a counter, and return its new value. The key keeps its lease.

        The value is a decimal integer, and a missing key counts as 0. Raises ValueError for any other value.
        `ttl_s` applies only if this call creates the key, so later increments do not extend it.
        """
        self._counters = self._counters or Counters(self.backend, self._expiring)
        with one_call(self.backend, "increment"):
            return await self._counters.increment(encode_key(key), by, ttl_s)

    async def delete(self, key: KeyLike, *, prev_kv: bool = False) -> DeleteResult:
        """Delete one key; `deleted` is 0 if it did not exist."""
        return await self.backend.delete(Delete(key, None, prev_kv))

    async def delete_range(self, start: KeyLike, end: KeyLike | None, *, prev_kv: bool = False) -> DeleteResult:
        """Delete the keys in [start, end). With `end` None, delete from `start` to the last key."""
        low, high = range_bounds(start, end)
        return await self.backend.delete(Delete(low, high, prev_kv))

    async def delete_prefix(self, prefix: KeyLike, *, prev_kv: bool = False) -> DeleteResult:
        """Delete all keys that start with `prefix`."""
        return await self.backend.delete(Delete.prefix(prefix, prev_kv=prev_kv))

    async def txn(
        self, *, compare: Sequence[Compare] = (), success: Sequence[Op] = (), failure: Sequence[Op] = ()
    ) -> TxnResult:
        """Atomically run `success` if all comparisons are true, else `failure`. The result is true on success."""
        return await self.backend.txn(Txn(tuple(compare), tuple(success), tuple(failure)))

    @overload
    async def do(self, op: Put) -> PutResult: ...
    @overload
    async def do(self, op: Get) -> RangePage: ...
    @overload
    async def do(self, op: Delete) -> DeleteResult: ...
    @overload
    async def do(self, op: Txn) -> TxnResult: ...
    async def do(self, op: Op) -> OpResult:
        """Run one operation: a Put, Get, Delete or Txn."""
        return await self.backend.do(op)

    async def compact(self, revision: int, *, physical: bool = False) -> int:
        """Delete the history before `revision`. With `physical`, wait until its disk space is reclaimed."""
        return await self.backend.compact(revision, physical=physical)

    # -- the past

    async def revision_at(self, time: TimeLike) -> int:
        """Find the last revision before a time: text such as "10m" or "2026-03-14T09:26:53Z", a datetime, or an age.

        Times are rounded down to the second. Ages count from the member's clock. Raises HistoryCompacted,
        TimesUnavailable, FutureRev, or ValueError for invalid text.
        """
        return await times.revision_at(self.backend, time)

    async def time_of(self, revision: int) -> datetime | None:
        """Find the second in which a revision was made, in UTC; None if it was not recorded.

        Raises HistoryCompacted, TimesUnavailable, FutureRev.
        """
        return await times.time_of(self.backend, revision)

    def history(
        self, key: KeyLike, *, prefix: bool = False, since: TimeLike | None = None, start_revision: int = 0
    ) -> History:
        """Read the changes of a key or prefix: `async with client.history("k") as history: async for change in history:`.

        It begins with the oldest retained revision, unless `since` or `start_revision` is given. Raises HistoryCompacted.
        """
        keys = _key_or_prefix(key, prefix)
        return History(self.backend, keys.start, keys.end or None, since, start_revision)

    def revert(
        self,
        key: KeyLike,
        *,
        prefix: bool = False,
        to: TimeLike | None = None,
        to_revision: int = 0,
        source: Iterable[KeyValue] | None = None,
        deleted_only: bool = False,
        without_lease: bool = False,
        seen_revision: int = 0,
        on_progress: Callable[[int], None] | None = None,
    ) -> Revert:
        """Undo changes of a key or prefix: `async with client.revert("k", to="10m") as revert: await revert.apply()`.

        The keys become what they were at the time `to` or at `to_revision`, or what `source` has, in key order.
        `deleted_only` only restores missing keys. A key whose lease has ended is skipped, or with `without_lease` is
        put without one; all leases of `source` count as ended. `on_progress` gets the number of keys compared for the
        preview. To finish an interrupted revert, pass its `seen_revision`: keys that have changed after that are
        skipped. Raises HistoryCompacted.
        """
        request = RevertRequest(
            _key_or_prefix(key, prefix), to, to_revision, source, deleted_only, without_lease, seen_revision
        )
        return Revert(self.backend, request, on_progress)

    # -- watches

    def watch(
        self,
        key: KeyLike,
        *,
        start_revision: int = 0,
        prev_kv: bool = False,
        progress_notify: bool = False,
        puts: bool = True,
        deletes: bool = True,
    ) -> Watch:
        r"""Watch one key: `async with client.watch("k") as watch: async for event in watch: ...`.

        Raises EmptyKey: a server would watch the key b"\0" instead.
        """
        if not encode_key(key):
            raise EmptyKey
        return Watch(self.backend, WatchFrom(key, None, start_revision, prev_kv, progress_notify, puts, deletes))

    def watch_range(
        self,
        start: KeyLike,
        end: KeyLike | None,
        *,
        start_revision: int = 0,
        prev_kv: bool = False,
        progress_notify: bool = False,
        puts: bool = True,
        deletes: bool = True,
    ) -> Watch:
        """Watch the keys in [start, end). The options are those of `watch`."""
        low, high = range_bounds(start, end)
        return Watch(self.backend, WatchFrom(low, high, start_revision, prev_kv, progress_notify, puts, deletes))

    def watch_prefix(
        self,
        prefix: KeyLike,
        *,
        start_revision: int = 0,
        prev_kv: bool = False,
        progress_notify: bool = False,
        puts: bool = True,
        deletes: bool = True,
    ) -> Watch:
        """Watch all keys that start with `prefix`. The options are those of `watch`."""
        low, high = prefix_bounds(prefix)
        return Watch(self.backend, WatchFrom(low, high, start_revision, prev_kv, progress_notify, puts, deletes))

    # -- leases

    def lease(self, ttl_s: int | timedelta, *, lease_id: int = 0, revoke: bool = True) -> HeldLease:
        """Hold a lease during a block: `async with client.lease(10) as lease: put(..., lease=lease.id)`.

        Exiting the block revokes the lease. If `revoke` is False, the lease is left to expire.
        """
        return HeldLease(self.backend, ttl_s, lease_id, revoke=revoke)

    async def lease_grant(self, ttl_s: int | timedelta, *, lease_id: int = 0) -> LeaseGrant:
        """Create a lease that is not renewed automatically. With `lease_id` 0, the server chooses the id."""
        return await grant_lease(self.backend, whole_seconds(ttl_s), lease_id)

    async def lease_revoke(self, lease_id: int) -> None:
        """End the lease, which deletes its keys. The request is sent even if the call is cancelled."""
        await revoke_lease(self.backend, lease_id)

    async def lease_renew(self, lease_id: int) -> int:
        """Renew the lease once; returns its remaining seconds. Raises LeaseNotFound."""
        return await self.backend.lease_renew(lease_id)

    async def lease_time_to_live(self, lease_id: int, *, keys: bool = False) -> LeaseInfo:
        """Read a lease's remaining time, and with `keys`, the keys that use it."""
        return await self.backend.lease_time_to_live(lease_id, keys=keys)

    async def leases(self) -> tuple[int, ...]:
        """List the IDs of all leases."""
        return await self.backend.leases()

    # -- services

    async def call(self, path: str, request: Message, response: type[M], *, endpoint: str | None = None) -> M:
        """Call any unary RPC, such as a services plugin's: `await client.call("/example.Counter/Add", request, Count)`.

        Unknown RPCs count as writes, and are not retried if they may have been applied. `endpoint` selects the member.
        """
        return response.FromString(await self.backend.call(path, request.SerializeToString(), endpoint=endpoint))

    def call_stream(
        self, path: str, request: Message, response: type[M], *, endpoint: str | None = None
    ) -> Responses[M]:
        """Call a server-streaming RPC: `async with client.call_stream(...) as responses: async for each in responses:`."""
        return Responses(self.backend, path, request.SerializeToString(), response, endpoint)


def _key_or_prefix(key: KeyLike, prefix: bool) -> KeyRange:
    if not prefix and not encode_key(key):
        raise EmptyKey
    return prefix_bounds(key) if prefix else KeyRange(encode_key(key))
