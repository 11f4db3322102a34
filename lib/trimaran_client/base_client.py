"""etcd's operations as methods, for any backend, in the async library that the backend uses.

Keys are text (UTF-8) or bytes, values are bytes; results are immutable (data/values.py). Errors are the classes of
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
from trimaran_client.admin.auth import Auth
from trimaran_client.admin.cluster import Cluster
from trimaran_client.admin.maintenance import Maintenance
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.responses import Responses
from trimaran_client.calls.scanning import Scan
from trimaran_client.calls.watching import Watch
from trimaran_client.data.durations import whole_seconds
from trimaran_client.data.named import Named
from trimaran_client.data.requests import (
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
from trimaran_client.data.values import (
    DeleteResult,
    KeyValue,
    LeaseGrant,
    LeaseInfo,
    OpResult,
    PutResult,
    RangePage,
    TxnResult,
)
from trimaran_client.keys.counting import Counters
from trimaran_client.keys.expiring import ExpiringPuts, checked_ttl
from trimaran_client.keys.expiring_rpc import ExpiringPut
from trimaran_client.keys.namespace import unwrapped
from trimaran_client.leases.leasing import HeldLease, grant_lease, revoke_lease
from trimaran_client.life.closing import lives_of
from trimaran_client.life.tasks import task_identity
from trimaran_client.life.timeouts import one_call
from trimaran_client.undo import times
from trimaran_client.undo.history import History
from trimaran_client.undo.revert import Revert, RevertRequest
from trimaran_client.undo.times import TimeLike

M = TypeVar("M", bound=Message)


class BaseClient(Named):
    """The methods of `Client` that the recipes are built from."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self._counters: Counters | None = None
        self._expiring = ExpiringPuts(backend)
        #: Set on a client that was opened with `await` (opening.py).
        self._closing: Callable[[], Awaitable[None]] | None = None

    def _shown_name(self) -> str | bytes | None:
        """The prefix, if this is a namespace."""
        return unwrapped(self.backend, b"")[1] or None

    async def aclose(self) -> None:
        """Close a client that was opened with `await`. `async with` closes its client at the end of the block."""
        if self._closing is None:
            raise RuntimeError(
                "aclose() is not supported here: this client closes with its `async with` block or its parent client"
            )
        lives_of(self.backend).begin_closing(task_identity())
        await self._closing()

    @property
    def cluster(self) -> Cluster:
        """The calls that list, add, remove and change the members of the cluster.

        >>> [member.name for member in store.cluster.members()]
        ['default']
        """
        return Cluster(self.backend)

    @property
    def maintenance(self) -> Maintenance:
        """The calls for a member's status, alarms, snapshots and defragmentation.

        >>> store.maintenance.status().errors
        ()
        """
        return Maintenance(self.backend)

    @property
    def auth(self) -> Auth:
        """The calls that manage users, roles and permissions.

        >>> store.auth.user_add("ada", "change-me")
        >>> store.auth.user_list()
        ('ada',)
        """
        return Auth(self.backend)

    # -- reads

    async def get(
        self, key: KeyLike, *, revision: int = 0, serializable: bool = False, at: TimeLike | None = None
    ) -> KeyValue | None:
        """Read one key. Returns its KeyValue, or None if the key does not exist.

        >>> _ = store.put("greeting", b"hello")
        >>> store.get("greeting").value
        b'hello'
        >>> store.get("missing") is None
        True

        Args:
            key: text, which is encoded as UTF-8, or bytes.
            revision: read the key as it was at this revision. The default, 0, means now.
            serializable: ask only one member. That works without a majority, but the value may be old.
            at: read the key as it was at this time, such as "10m" for ten minutes ago. See `revision_at`.

        Raises Compacted if that past has been discarded, and FutureRev for a revision that does not exist
        yet.
        """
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
        """Read the keys from `start` up to, but not including, `end`. With `end` None, read to the last key.

        >>> _ = store.put("a", b"1"), store.put("b", b"2"), store.put("c", b"3")
        >>> [kv.name for kv in store.get_range("a", "c")]
        ['a', 'b']

        The other arguments, the result and the errors are those of `get_prefix`.
        """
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
        """Read all keys that start with `prefix`, in one response. For very many keys, use `scan`.

        >>> _ = store.put("users/ada", b"London"), store.put("users/grace", b"New York")
        >>> [(kv.name, kv.value) for kv in store.get_prefix("users/")]
        [('users/ada', b'London'), ('users/grace', b'New York')]
        >>> store.get_prefix("users/", count_only=True).count
        2

        Args:
            prefix: "" means every key.
            limit: return at most this many keys. The default, 0, means all.
            sort_by: "key" (the default), "version", "create_revision", "mod_revision" or "value".
            order: "ascend" (the default) or "descend".
            keys_only: leave out the values.
            count_only: return no keys, but only the result's `count`.
            revision: as for `get`.
            serializable: as for `get`.
            at: as for `get`.

        Returns a RangePage, which iterates over KeyValues. Raises the errors of `get`.
        """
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
        """Iterate over any number of keys that start with `prefix`, reading `page_size` of them at a time.

        >>> _ = store.put("users/ada", b"London"), store.put("users/grace", b"New York")
        >>> for kv in store.scan("users/"):
        ...     print(kv.name, kv.value)
        users/ada b'London'
        users/grace b'New York'

        With an async store, use `async for`. All pages show one `revision`, by default that of the first
        page. The loop raises Compacted if that revision is discarded before it ends.
        """
        low, high = prefix_bounds(prefix)
        return Scan(self.backend, low, high, page_size, revision)

    async def request(self, request: Get) -> RangePage:
        """Read with any option that `Get` has, such as its filters on revisions.

        >>> old, new = store.put("a", b"1"), store.put("b", b"2")
        >>> [kv.name for kv in store.request(trimaran.Get("a", "z", min_mod_revision=new.revision))]
        ['b']
        """
        return await self.backend.range(request)

    # -- writes

    async def put(
        self, key: KeyLike, value: bytes, *, lease: int = 0, prev_kv: bool = False, ttl_s: int | timedelta | None = None
    ) -> PutResult:
        """Store `value` under `key`, replacing any earlier value. It is on disk when this returns.

        >>> store.put("greeting", b"hello")
        PutResult(revision=2, prev_kv=None)
        >>> _ = store.put("codes/ada", b"4711", ttl_s=300)  # deleted after five minutes

        Args:
            key: text, which is encoded as UTF-8, or bytes.
            value: bytes. For text or objects, use `typed`.
            lease: the ID of a lease, with whose end the key is deleted. The default, 0, means none.
            prev_kv: return the replaced KeyValue in the result.
            ttl_s: delete the key after this many seconds. A later put replaces the expiry, and
                without `ttl_s` removes it. The key gets a lease of its own, and the one from an earlier
                `ttl_s` is revoked, unless it has other keys.

        Raises TypeError if `value` is not bytes, LeaseNotFound if the lease has ended, and NoSpace if the
        store is full. After ConnectionLost or DeadlineExceeded, the write may have been applied.
        """
        if ttl_s is None:
            return await self.backend.put(Put(key, value, lease, prev_kv))
        result, _ = await self._expiring.put(ExpiringPut(Put(key, value, 0, prev_kv), checked_ttl(ttl_s, lease)))
        return result

    async def put_if_missing(
        self, key: KeyLike, value: bytes, *, lease: int = 0, ttl_s: int | timedelta | None = None
    ) -> bool:
        """Store `value` unless `key` exists, and return whether it was written. Of several callers, one succeeds.

        >>> store.put_if_missing("seats/1A", b"ada")
        True
        >>> store.put_if_missing("seats/1A", b"grace")
        False

        The arguments and errors are those of `put`. An existing key keeps its expiry.
        """
        if ttl_s is None:
            return (await self.backend.txn(creation(Put(key, value, lease)))).succeeded
        _, is_written = await self._expiring.put(ExpiringPut(Put(key, value), checked_ttl(ttl_s, lease), True))
        return is_written

    async def increment(self, key: KeyLike, by: int = 1, *, ttl_s: int | timedelta | None = None) -> int:
        """Atomically add `by` to a counter, and return its new value. A missing key counts as 0.

        >>> store.increment("visits"), store.increment("visits", 10)
        (1, 11)
        >>> store.increment("rate/ada", ttl_s=60) <= 100  # at most 100 requests a minute
        True

        Args:
            key: the counter's key.
            by: the amount, 1 by default. It may be negative.
            ttl_s: if this call creates the key, delete it after that many seconds. Later increments keep
                the key's expiry or lease.

        The value is stored as a decimal integer. Raises ValueError if the key has any other value.
        """
        self._counters = self._counters or Counters(self.backend, self._expiring)
        with one_call(self.backend, "increment"):
            return await self._counters.increment(encode_key(key), by, ttl_s)

    async def delete(self, key: KeyLike, *, prev_kv: bool = False) -> DeleteResult:
        """Delete one key. The result's `deleted` is 1, or 0 if the key did not exist.

        >>> _ = store.put("greeting", b"hello")
        >>> store.delete("greeting").deleted, store.delete("greeting").deleted
        (1, 0)

        With `prev_kv`, the result's `prev_kvs` has what was deleted.
        """
        return await self.backend.delete(Delete(key, None, prev_kv))

    async def delete_range(self, start: KeyLike, end: KeyLike | None, *, prev_kv: bool = False) -> DeleteResult:
        """Delete the keys from `start` up to, but not including, `end`. With `end` None, delete to the last key.

        >>> _ = store.put("a", b"1"), store.put("b", b"2"), store.put("c", b"3")
        >>> store.delete_range("a", "c").deleted
        2

        With `prev_kv`, the result's `prev_kvs` has what was deleted.
        """
        low, high = range_bounds(start, end)
        return await self.backend.delete(Delete(low, high, prev_kv))

    async def delete_prefix(self, prefix: KeyLike, *, prev_kv: bool = False) -> DeleteResult:
        """Atomically delete all keys that start with `prefix`. The prefix "" deletes every key.

        >>> _ = store.put("tmp/a", b"1"), store.put("tmp/b", b"2")
        >>> store.delete_prefix("tmp/").deleted
        2

        With `prev_kv`, the result's `prev_kvs` has what was deleted.
        """
        return await self.backend.delete(Delete.prefix(prefix, prev_kv=prev_kv))

    async def txn(
        self, *, compare: Sequence[Compare] = (), success: Sequence[Op] = (), failure: Sequence[Op] = ()
    ) -> TxnResult:
        """Run a transaction, which is an atomic "if this, then that".

        >>> from trimaran import Key, Put
        >>> _ = store.put("stock/lamp", b"1")
        >>> in_stock, sale = [Key("stock/lamp").value == b"1"], [Put("stock/lamp", b"0"), Put("sold/lamp", b"1")]
        >>> store.txn(compare=in_stock, success=sale).succeeded
        True
        >>> store.txn(compare=in_stock, success=sale).succeeded
        False

        Args:
            compare: conditions, which are made with `Key`, or a lock's `held`. If there are none, `success`
                runs.
            success: the operations to run if all conditions hold: `Put`, `Get`, `Delete` or `Txn`.
            failure: the operations to run otherwise. By default, there are none.

        The result is true if `success` has run, and its `results` has one item for each operation. Raises
        DuplicateKey if one branch writes a key twice, TooManyOps above the store's limit of 128 operations,
        and the errors of `put`.
        """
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
        """Run one operation, a Put, Get, Delete or Txn, and return its result.

        >>> store.do(trimaran.Put("greeting", b"hello")).revision
        2
        """
        return await self.backend.do(op)

    async def compact(self, revision: int, *, physical: bool = False) -> int:
        """Discard the history before `revision`, to free space. The current keys are not affected.

        >>> old, new = store.put("price", b"3"), store.put("price", b"5")
        >>> _ = store.compact(new.revision)
        >>> store.get("price", revision=old.revision)
        Traceback (most recent call last):
        trimaran.api.errors.Compacted: etcdserver: mvcc: required revision has been compacted

        With `physical`, it waits until the disk space is reclaimed. Raises Compacted if that history is
        already gone, and FutureRev for a revision that does not exist yet.
        """
        return await self.backend.compact(revision, physical=physical)

    # -- the past

    async def revision_at(self, time: TimeLike) -> int:
        """Find the last revision before a time.

        >>> from datetime import timedelta
        >>> _ = store.put("price", b"3")
        >>> store.revision_at(timedelta(0)) <= store.get("price").mod_revision
        True

        Args:
            time: text such as "10m" or "2026-03-14T09:26:53Z", a datetime, or a timedelta as an age. Times
                are rounded down to the second. Ages count from the member's clock.

        Raises HistoryCompacted, TimesUnavailable, FutureRev, or ValueError for invalid text.
        """
        return await times.revision_at(self.backend, time)

    async def time_of(self, revision: int) -> datetime | None:
        """Find the second in which a revision was made, in UTC; None if it was not recorded.

        >>> revision = store.put("price", b"3").revision
        >>> store.time_of(revision).tzname()
        'UTC'

        Raises HistoryCompacted, TimesUnavailable or FutureRev.
        """
        return await times.time_of(self.backend, revision)

    def history(
        self, key: KeyLike, *, prefix: bool = False, since: TimeLike | None = None, start_revision: int = 0
    ) -> History:
        """Read the past changes of a key, oldest first. Each has a `revision`, its `time`, and its `events`.

        >>> _ = store.put("price", b"3"), store.put("price", b"5")
        >>> with store.history("price") as changes:
        ...     [event.kv.value for change in changes for event in change.events]
        [b'3', b'5']

        With an async store, use `async with` and `async for`.

        Args:
            key: the key, or with `prefix`, the beginning of the keys.
            prefix: treat `key` as a prefix.
            since: begin at this time; see `revision_at`.
            start_revision: begin at this revision. By default, it begins with the oldest that the store has
                kept.

        Raises HistoryCompacted if that start has been discarded.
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
        """Undo the changes of a key or prefix. The block gives a preview, and nothing changes until you call `apply`.

        >>> good = store.put("flags/beta", b"on").revision
        >>> _ = store.delete_prefix("flags/")  # the mistake
        >>> with store.revert("flags/", prefix=True, to_revision=good) as revert:
        ...     _ = revert.apply()
        >>> store.get("flags/beta").value
        b'on'

        With an async store, use `async with`.

        Args:
            key: the key, or with `prefix`, the beginning of the keys.
            prefix: treat `key` as a prefix.
            to: go back to this time, such as "10m". Pass this, `to_revision` or `source`.
            to_revision: go back to this revision.
            source: make the keys what these KeyValues are, which must be in key order.
            deleted_only: only restore missing keys.
            without_lease: put a key whose lease has ended without one. By default, it is skipped. All
                leases of `source` count as ended.
            seen_revision: to finish an interrupted revert, pass its `seen_revision`. Keys that have changed
                after that are skipped.
            on_progress: called with the number of keys that have been compared for the preview.

        Raises HistoryCompacted if that past has been discarded.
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
        """Follow the changes of one key during a block, whichever process makes them.

        >>> with store.watch("greeting") as watch:
        ...     _ = store.put("greeting", b"hello")
        ...     for event in watch:  # waits for the next change
        ...         print(event.kind.value, event.kv.value)
        ...         break
        put b'hello'

        In a blocking store, `watch.next(timeout_s=5)` waits for one event. With an async store, use
        `async with` and `async for`.

        Args:
            key: the key, which need not exist yet.
            start_revision: begin with the changes of this revision. The default, 0, means from now on.
            prev_kv: give each event the key's previous value.
            progress_notify: have the server report its revision now and then, as a batch without events.
            puts: if False, leave out the events of puts.
            deletes: if False, leave out the events of deletions.

        A watch resumes after a lost connection, without missing an event. The loop raises WatchCompacted if
        changes that it needs have been discarded: then read the key again. An empty key raises EmptyKey.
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
        """Follow the changes of the keys from `start` up to, but not including, `end`. With `end` None, to the last key.

        >>> with store.watch_range("a", "c") as watch:
        ...     _ = store.put("x", b"1"), store.put("b", b"2")
        ...     watch.next().kv.name
        'b'

        With an async store, use `async with` and `async for`. The other arguments and the errors are those
        of `watch`.
        """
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
        """Follow the changes of all keys that start with `prefix`.

        >>> jobs = store.get_prefix("jobs/")
        >>> _ = store.put("jobs/1", b"queued")  # between the read and the watch
        >>> with store.watch_prefix("jobs/", start_revision=jobs.revision + 1) as watch:
        ...     watch.next().kv.name
        'jobs/1'

        With an async store, use `async with` and `async for`. The other arguments and the errors are those
        of `watch`.
        """
        low, high = prefix_bounds(prefix)
        return Watch(self.backend, WatchFrom(low, high, start_revision, prev_kv, progress_notify, puts, deletes))

    # -- leases

    def lease(self, ttl_s: int | timedelta, *, lease_id: int = 0, revoke: bool = True) -> HeldLease:
        """Hold a lease during a block. Keys that you put with it are deleted when the block ends, or the process dies.

        >>> with store.lease(ttl_s=10) as lease:  # renewed in the background
        ...     _ = store.put("workers/ada", b"here", lease=lease.id)
        >>> store.get("workers/ada") is None
        True

        With an async store, use `async with`.

        Args:
            ttl_s: the lease ends if it is not renewed for this many seconds. `lease.lost` is then
                true.
            lease_id: the new lease's ID. By default, a random one is chosen.
            revoke: if False, the lease is left to expire after the block, instead of ending with it.

        Entering raises LeaseExist if `lease_id` is in use.
        """
        return HeldLease(self.backend, ttl_s, lease_id, revoke=revoke)

    async def lease_grant(self, ttl_s: int | timedelta, *, lease_id: int = 0) -> LeaseGrant:
        """Create a lease that ends after `ttl_s` seconds, unless you call `lease_renew`. `lease` does that for you.

        >>> lease = store.lease_grant(60)
        >>> _ = store.put("offers/1", b"tea", lease=lease.id), store.put("offers/2", b"cake", lease=lease.id)

        By default, a random ID is chosen. Raises LeaseExist if `lease_id` is in use.
        """
        return await grant_lease(self.backend, whole_seconds(ttl_s), lease_id)

    async def lease_revoke(self, lease_id: int) -> None:
        """End a lease now, which deletes its keys.

        >>> lease = store.lease_grant(60)
        >>> _ = store.put("offers/1", b"tea", lease=lease.id)
        >>> store.lease_revoke(lease.id)
        >>> store.get("offers/1") is None
        True

        The request is sent even if the call is cancelled. Raises LeaseNotFound if the lease has already
        ended.
        """
        await revoke_lease(self.backend, lease_id)

    async def lease_renew(self, lease_id: int) -> int:
        """Give a lease its whole TTL again, and return that in seconds.

        >>> store.lease_renew(store.lease_grant(60).id)
        60

        Raises LeaseNotFound if the lease has ended.
        """
        return await self.backend.lease_renew(lease_id)

    async def lease_time_to_live(self, lease_id: int, *, keys: bool = False) -> LeaseInfo:
        """Read a lease's remaining time, and with `keys`, the keys that use it.

        >>> _ = store.put("codes/ada", b"4711", ttl_s=300)
        >>> lease = store.lease_time_to_live(store.get("codes/ada").lease, keys=True)
        >>> 0 < lease.ttl_s <= 300, lease.keys
        (True, (b'codes/ada',))

        If the lease has ended, the result's `exists` is false.
        """
        return await self.backend.lease_time_to_live(lease_id, keys=keys)

    async def leases(self) -> tuple[int, ...]:
        """List the IDs of all leases in the store.

        >>> lease = store.lease_grant(60)
        >>> store.leases() == (lease.id,)
        True
        """
        return await self.backend.leases()

    # -- services

    async def call(self, path: str, request: Message, response: type[M], *, endpoint: str | None = None) -> M:
        """Call any unary RPC by its path, such as a services plugin's.

        >>> from trimaran.api.messages import StatusRequest, StatusResponse
        >>> store.call("/etcdserverpb.Maintenance/Status", StatusRequest(), StatusResponse).isLearner
        False

        Args:
            path: "/PACKAGE.SERVICE/METHOD".
            request: the protobuf message to send.
            response: the class of the message that comes back.
            endpoint: the member to ask. By default, any.

        Unknown RPCs count as writes, and are not retried if they may have been applied. Raises an ApiError
        with the RPC's status.
        """
        return response.FromString(await self.backend.call(path, request.SerializeToString(), endpoint=endpoint))

    def call_stream(
        self, path: str, request: Message, response: type[M], *, endpoint: str | None = None
    ) -> Responses[M]:
        """Call a server-streaming RPC, and read its responses during a block. The arguments are those of `call`.

        >>> from trimaran.api.messages import SnapshotRequest, SnapshotResponse
        >>> with store.call_stream("/etcdserverpb.Maintenance/Snapshot", SnapshotRequest(), SnapshotResponse) as responses:
        ...     sum(len(each.blob) for each in responses) > 0
        True

        With an async store, use `async with` and `async for`.
        """
        return Responses(self.backend, path, request.SerializeToString(), response, endpoint)


def _key_or_prefix(key: KeyLike, prefix: bool) -> KeyRange:
    if not prefix and not encode_key(key):
        raise EmptyKey
    return prefix_bounds(key) if prefix else KeyRange(encode_key(key))


def close_with(client: BaseClient, close: Callable[[], Awaitable[None]]) -> None:
    """Give `aclose` its function, for a client that was opened with `await`."""
    client._closing = close
