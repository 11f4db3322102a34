"""Leasing: a client owns the keys it reads, and serves later reads locally until another client writes them.

The protocol is that of etcd's Go client. The leasing key of a key k is <prefix>k, empty, on the owner's lease; it is
created in the transaction that reads k. A client writes k on the condition that no other client has the leasing key. If
one has it, the writer puts "REVOKE" into the leasing key, waits until the owner has deleted it, and tries again. Both
kinds of client can share keys under one leasing prefix. There are two differences from Go's client, neither visible in
the store. A key that was put with a lease is not owned, because it may expire without notice. A write with an unknown
outcome releases the leasing keys of its range, because it may still take effect.

All reads are linearizable if every writer of the keys uses a leasing client with the same prefix: a plain client may
read them, but must not write them. A write costs no more than usual if no other client owns the key. If the owner has
died, the write waits until the owner's lease has expired, or until the client's timeout.

A transaction may write as many keys as the server allows operations in one. With a condition or two branches, the
transaction itself and the keys it writes, in both branches together, count towards this limit.
Source: etcd client/v3/leasing (kv.go, txn.go, cache.go: behaviour, layout); leasing_owned.py keeps the local responses
correct.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, Compacted, LeaseNotFound
from trimaran.api.keyrange import KeyRange
from trimaran_client.calls.backend import Backend
from trimaran_client.client import Client
from trimaran_client.data.batching import Batcher
from trimaran_client.data.durations import whole_seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.requests import Compare, Get, Key, KeyLike, Op, Put, Txn, encode_key, reads_only
from trimaran_client.data.values import KeyValue, OpResult, PutResult, RangePage, TxnResult
from trimaran_client.keys.namespace import Prefix
from trimaran_client.life.timeouts import TIMEOUT_S, one_call
from trimaran_client.locks.session import TTL_S
from trimaran_client.recipes.leasing_owned import OwnedKeys, is_cacheable, page_of, spans_of
from trimaran_client.recipes.leasing_session import GIVE_UP_MAX, REVOKE, LeasingSession
from trimaran_client.recipes.ordering import NotingView

#: The number of local reads before one lets other tasks run.
_READS_PER_YIELD = 64


class LeasingBackend(NotingView):
    """Sends requests by the leasing protocol. `over` another backend it is the same client: both share the owned keys.

    A local response has the highest revision that this client has seen, at which it is certainly correct. The store may
    have a newer revision, and may even have compacted that one.
    """

    def __init__(self, inner: Backend, prefix: bytes, owned: OwnedKeys, session: LeasingSession) -> None:
        super().__init__(inner, owned.note)
        self._prefix = prefix
        self._leasing = Prefix(prefix)
        self._owned = owned
        self._session = session
        self._client = Client(inner)
        self._batcher: Batcher[KeyValue] = Batcher(lambda kv: 2 * len(kv.key), GIVE_UP_MAX)
        self._reads = 0

    def over(self, inner: Backend) -> LeasingBackend:
        return LeasingBackend(inner, self._prefix, self._owned, self._session)

    @property
    def call_timeout_s(self) -> float | None:
        """The default timeout must outlast a dead owner's lease."""
        timeout_s = self.inner.call_timeout_s
        return timeout_s if timeout_s is None or timeout_s < TIMEOUT_S else timeout_s + self._session.ttl_s

    # -- reads

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        self._session.lifetime.check()
        if endpoint is not None:
            return await self.inner.do(op, endpoint=endpoint)
        if isinstance(op, Get):
            return await self._read(op)
        return await self._transact(op) if isinstance(op, Txn) else await self._write(op)

    async def _read(self, request: Get) -> RangePage:
        """Local if the key is owned; every 64th local read lets other tasks run."""
        if not is_cacheable(request) or not request.key:
            return await self._ask(request)
        await self._maybe_yield()
        page = self._owned.read_local(request) if self._session.valid else None
        if page is not None:
            return page
        key = encode_key(request.key)
        if request.serializable or not self._session.may_acquire(key):
            return await self._ask(request)
        with one_call(self.inner, "the read"):
            return await self._acquire(key, request)

    async def _maybe_yield(self) -> None:
        self._reads += 1
        if not self._reads % _READS_PER_YIELD:
            await anyio.lowlevel.checkpoint()

    async def _ask(self, request: Get) -> RangePage:
        try:
            page = await self.inner.range(request)
        except Compacted:
            # The requested revision may come from a local response: the next one must have a newer revision.
            self._owned.note((await self.inner.range(Get(request.key, keys_only=True))).revision)
            raise
        self._owned.note(page.revision)
        return page

    async def _acquire(self, key: bytes, request: Get) -> RangePage:
        """Read the key, and try to own it from then on. If only the latter fails, the read still succeeds."""
        acquisition = self._owned.begin_acquire(key)
        if acquisition is None:
            return await self._ask(request)
        leasing_key = self._prefix + key
        own, revision, kv = False, 0, None
        try:
            result = await self.inner.txn(
                Txn(
                    (Key(leasing_key).create_revision == 0, Key(key).lease == 0),
                    (Get(key), Put(leasing_key, b"", acquisition.session)),
                    (Get(key), Get(leasing_key)),
                )
            )
            kv = _first(result.results[0])
            revision = result.revision if result.succeeded else 0
        except ApiError as error:
            if isinstance(error, LeaseNotFound) and acquisition.session == self._session.lease_id:
                self._session.abandon()
            self._session.back_off(key)
            return await self._ask(request)
        finally:
            own = self._owned.end_acquire(acquisition, kv, revision)
        self._owned.note(result.revision)
        if not result.succeeded:
            self._refused(key, _first(result.results[1]))
        elif not own:
            self._session.give_up(key, revision)
        return page_of(kv, request, result.revision)

    def _refused(self, key: bytes, leasing_kv: KeyValue | None) -> None:
        if leasing_kv is not None and self._session.is_own(leasing_kv.lease):
            # Left by a cancelled attempt or an earlier session: it must be created again to own the key.
            self._session.give_up(key, leasing_kv.mod_revision)
        else:
            self._session.back_off(key)

    # -- writes

    async def _transact(self, request: Txn) -> OpResult:
        """Local if all its keys are owned and the branch taken only reads; see `_read`."""
        await self._maybe_yield()
        served = self._owned.evaluate(request) if self._session.valid else None
        if served is not None:
            return served
        if reads_only(request):
            result = await self.inner.txn(request)
            self._owned.note(result.revision)
            return result
        return await self._write(request)

    async def _write(self, op: Op) -> OpResult:
        """If it is cancelled, or fails with an unknown outcome, the leasing keys of its range are released."""
        spans = tuple(dict.fromkeys(spans_of(op)))
        # Nested only if it has a condition, because the server counts the operations of each level towards the same
        # limit.
        flat = isinstance(op, Txn) and not op.compare and not op.failure
        ops = op.success if isinstance(op, Txn) and flat else (op,)
        with one_call(self, "the write"):
            while True:
                result = await self._try_write(ops, spans)
                if result.succeeded:
                    done = result if flat else result.results[0]
                    if isinstance(done, PutResult):
                        return done._replace(revision=result.revision)
                    return replace(done, revision=result.revision)
                await self._free(spans, result)

    async def _try_write(self, ops: tuple[Op, ...], spans: tuple[KeyRange, ...]) -> TxnResult:
        """Write if no other client owns a key of the range; otherwise read the leasing keys that prevent it."""
        guarded = Txn(tuple(self._guards(spans)), ops, tuple(Get(*self._leasing_range(span)) for span in spans))
        write = self._owned.begin_write(spans)
        try:
            result = await self.inner.txn(guarded)
        except BaseException as error:
            if isinstance(error, ApiError) and error.retry_safe:
                self._owned.end_unchanged(write)
            else:
                self._give_up(self._owned.end_unknown(write))
            raise
        self._owned.note(result.revision)
        if not result.succeeded:
            self._owned.end_unchanged(write)
            return result
        self._give_up(self._owned.end_done(write, Txn(success=ops), result, result.revision))
        for span in spans:
            if not span.is_point:  # it may have deleted leasing keys
                self._owned.forget(self._owned.within(span, self._prefix))
        return result

    def _give_up(self, keys: list[tuple[bytes, int]]) -> None:
        for key, leasing_revision in keys:
            self._session.give_up(key, leasing_revision)

    def _guards(self, spans: tuple[KeyRange, ...]) -> Iterator[Compare]:
        """Conditions: every leasing key of the range is this client's, and not newer than known."""
        for span in spans:
            leasing = Key(*self._leasing_range(span))
            youngest = self._owned.leasing_revision(span)
            yield leasing.create_revision < youngest + 1
            if youngest and not span.is_point:
                # Another client's key may be older. Not used if no key is expected: if there is none, no lease is
                # equal.
                yield leasing.lease == self._session.lease_id

    def _leasing_range(self, span: KeyRange) -> tuple[bytes, bytes | None]:
        return self._prefix + span.start, self._leasing.end(span.end)

    async def _free(self, spans: tuple[KeyRange, ...], refused: TxnResult) -> None:
        """Release this client's leasing keys that prevent the write, and ask the owners of the others to do so."""
        own: dict[bytes, int] = {}
        others: dict[bytes, KeyValue] = {}
        for span, page in zip(spans, refused.results, strict=True):
            assert isinstance(page, RangePage)
            current: set[bytes] = set()
            for kv in page.kvs:
                key = kv.key[len(self._prefix) :]
                if not self._session.is_own(kv.lease):
                    others[kv.key] = kv
                elif kv.create_revision == self._owned.leasing_revision(KeyRange(key)):
                    current.add(key)
                else:
                    own[key] = kv.create_revision
            self._owned.keep_only(span, current)
        await self._session.give_up_now(own)
        await self._revoke(list(others.values()))

    async def _revoke(self, leasing_kvs: list[KeyValue]) -> None:
        """Ask all owners concurrently, then wait for each."""
        while leasing_kvs:
            some, asked = await self._batcher.send_first(
                leasing_kvs, lambda batch: self.inner.txn(Txn(success=tuple(map(_revoking, batch))))
            )
            del leasing_kvs[: len(some)]
            for kv, result in zip(some, asked.results, strict=True):
                if isinstance(result, TxnResult) and result.succeeded:
                    await self._wait_deleted(kv.key, asked.revision)

    async def _wait_deleted(self, leasing_key: bytes, revision: int) -> None:
        """Returns early if the deletion can no longer be observed; the write then finds out."""
        with suppress(Compacted):
            async with self._client.watch(leasing_key, start_revision=revision + 1, puts=False) as watch:
                await anext(watch)


def _first(result: OpResult) -> KeyValue | None:
    assert isinstance(result, RangePage)
    return result.kvs[0] if result.kvs else None


def _revoking(kv: KeyValue) -> Txn:
    return Txn((Key(kv.key).create_revision == kv.create_revision,), (Put(kv.key, REVOKE, keep_lease=True),))


class LeasingClient(Client):
    """A client that owns the keys it reads: `async with leasing(client, "_leasing/") as cached:`.

    Reads of single keys, and transactions of such reads, are served locally the next time if no client has written
    the keys. Exiting the block releases all keys. If the lease is lost, the client owns nothing until it has a new
    one; reads and writes then go to the server. Use it only inside its block.
    """

    def __init__(self, client: Client, prefix: KeyLike, *, ttl_s: int | timedelta = TTL_S) -> None:
        check_async(client)
        leasing_prefix = encode_key(prefix)
        if not leasing_prefix:
            raise ValueError(
                "the leasing prefix must not be empty, or leasing keys would overwrite data: use one like '_leasing/'"
            )
        self._owned = OwnedKeys()
        self._session = LeasingSession(client, leasing_prefix, self._owned, whole_seconds(ttl_s))
        super().__init__(LeasingBackend(client.backend, leasing_prefix, self._owned, self._session))

    async def __aenter__(self) -> LeasingClient:
        """Returns when its lease is granted. Raises ApiError."""
        with self._session.lifetime.opening():
            await self._session.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._session.lifetime.close()
        await self._session.close()

    def owns(self, key: KeyLike) -> bool:
        """Whether a read of the key would be served locally now."""
        return self._session.valid and self._owned.find(encode_key(key)) is not None

    @property
    def lease_id(self) -> int:
        """The lease of the session; 0 without one."""
        return self._session.lease_id


def leasing(client: Client, prefix: KeyLike, *, ttl_s: int | timedelta = TTL_S) -> LeasingClient:
    """See LeasingClient. If this client dies, others wait up to `ttl_s` to write its keys."""
    return LeasingClient(client, prefix, ttl_s=ttl_s)
