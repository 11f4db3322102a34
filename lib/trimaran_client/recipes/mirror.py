"""Mirrors: all keys with a prefix at one revision, then their changes; and a copy of both into another store.

A copy is written in the order of revisions. A revision is split over several transactions only if it is too large for
one. The copy has the source's keys and values, but not its revisions, versions or leases: if an expired lease deletes a
key in the source, the key is also deleted in the copy.
Source: etcd client/v3/mirror/syncer.go, etcdctl make-mirror (behaviour, numbers).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby

from trimaran.api.errors import ApiError
from trimaran_client.calls.scanning import Scan, check_same_store
from trimaran_client.calls.watching import Watch, outlasting
from trimaran_client.client import Client
from trimaran_client.data.batching import OPS_MAX, Batcher, is_too_large
from trimaran_client.data.kinds import async_only, check_async
from trimaran_client.data.requests import Delete, KeyLike, Put, encode_key
from trimaran_client.data.values import Event, EventKind
from trimaran_client.following.prefix_feed import PAGE_SIZE
from trimaran_client.life.lifetime import Lifetime

#: The server's default limit of operations in a transaction; etcdctl has the same.
TXN_OPS_MAX = OPS_MAX
#: Keys of the base are collected until they reach this size, and then written.
TXN_BYTES_MAX = 512 * 1024


class Mirror:
    """`mirror = Mirror(client, "p/")`; first read `mirror.base()`, then `async with mirror.updates() as watch:`.

    `revision` is the revision of the base; with 0 it is the newest one, known after the first key was read. With a
    given revision, `updates` can be used alone and returns all later changes. Both raise Compacted (WatchCompacted) if
    their revision is compacted, or the store was replaced: start over with a new Mirror.
    """

    def __init__(self, client: Client, prefix: KeyLike, *, revision: int = 0, page_size: int = PAGE_SIZE) -> None:
        check_async(client)
        self.prefix = encode_key(prefix)
        self._client = client
        self._revision = revision
        self._page_size = page_size
        self._scan: Scan | None = None

    @property
    def revision(self) -> int:
        return self._revision or (self._scan.revision if self._scan is not None else 0)

    def base(self) -> Scan:
        """All keys in order, read in pages."""
        self._scan = self._client.scan(self.prefix, page_size=self._page_size, revision=self.revision)
        return self._scan

    def updates(self) -> Watch:
        """All changes after the base. Raises RuntimeError if the revision is not known yet."""
        if not self.revision:
            raise RuntimeError("the mirror has no revision yet: read its base first, or pass one (revision=...)")
        if self._scan is not None:
            check_same_store(self._scan)
        return self._client.watch_prefix(self.prefix, start_revision=self.revision + 1)


@dataclass(frozen=True, slots=True)
class CopyProgress:
    """The destination has all changes up to `revision`; `written` is the number of puts and deletes so far.

    `revision` is 0 while the base is being copied.
    """

    revision: int
    written: int


class Copy:
    """A continuous copy: `async with Copy(source, destination, "p/") as copying: async for progress in copying: ...`.

    Each step of the loop is one transaction in the destination. The loop runs until it is exited or cancelled, or until
    a store raises an error; WatchCompacted means that changes are lost. A cancelled loop can be resumed: changes that
    may not have been written are written again.

    `dest_prefix` replaces the prefix; with None the keys stay the same. `start_revision` skips the base and starts with
    the changes of that revision.
    """

    def __init__(
        self,
        source: Client,
        destination: Client,
        prefix: KeyLike = "",
        dest_prefix: KeyLike | None = None,
        *,
        start_revision: int = 0,
        txn_ops_max: int = TXN_OPS_MAX,
        page_size: int = PAGE_SIZE,
    ) -> None:
        check_async(source, destination)
        if txn_ops_max <= 0:
            raise ValueError(f"txn_ops_max must be positive, got {txn_ops_max}")
        self._prefix = encode_key(prefix)
        self._dest_prefix = self._prefix if dest_prefix is None else encode_key(dest_prefix)
        if source.backend is destination.backend and self._dest_prefix.startswith(self._prefix):
            raise ValueError(
                f"{self._dest_prefix!r} is inside {self._prefix!r} in the same store, so the copy would loop forever: "
                "choose another destination"
            )
        self._destination = destination
        self._mirror = Mirror(source, prefix, revision=max(0, start_revision - 1), page_size=page_size)
        # With a start at revision 1 the base is empty, because nothing is older: the same as copying it.
        self._base: Scan | None = None if start_revision > 1 else self._mirror.base()
        self._watch: Watch | None = None
        self._txn_ops_max = txn_ops_max
        self._batcher = Batcher(_op_bytes, txn_ops_max)
        self._taken: deque[_Write] = deque()
        self._written = 0
        self._lifetime = Lifetime("copy", "Copy(source, destination, prefix)")
        self._reached = self._mirror.revision

    async def __aenter__(self) -> Copy:
        with self._lifetime.opening():
            return self

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.__aexit__()

    def __aiter__(self) -> Copy:
        return self

    async def __anext__(self) -> CopyProgress:
        self._lifetime.check()
        if not self._taken:
            await (self._take_updates() if self._base is None else self._take_base(self._base))
        write = self._taken[0]
        if write.ops:
            batch, _ = await self._batcher.send_first(write.ops, self._send)
            for _ in batch:
                write.ops.popleft()
            self._written += len(batch)
        if not write.ops:
            self._taken.popleft()
            self._reached = max(self._reached, write.revision)
        return CopyProgress(self._reached, self._written)

    async def _send(self, ops: list[Put | Delete]) -> object:
        if len(ops) > 1:
            return await self._destination.txn(success=ops)
        try:
            return await self._destination.do(ops[0])  # the largest values fit in a put, but not in a transaction
        except ApiError as error:
            if is_too_large(error):
                error.add_note(
                    f"the key {ops[0].key!r} and its value have {_op_bytes(ops[0])} bytes: "
                    "raise the destination's --max-request-bytes, or the client's limit if that is lower"
                )
            raise

    async def _take_base(self, base: Scan) -> None:
        """The next keys to write. If it is cancelled, the keys already read are used by the next call."""
        size = 0
        ops: deque[Put | Delete] = deque()
        try:
            while len(ops) < self._txn_ops_max and (not ops or size < TXN_BYTES_MAX):
                kv = await anext(base)
                ops.append(Put(self._mapped(kv.key), kv.value))
                size += len(kv.key) + len(kv.value)
        except StopAsyncIteration:
            self._base = None
            self._taken.append(_Write(self._mirror.revision, ops))
            return
        except BaseException:
            if ops:
                self._taken.append(_Write(0, ops))
            raise
        self._taken.append(_Write(0, ops))

    async def _take_updates(self) -> None:
        if self._watch is None:
            watch = outlasting(self._mirror.updates())
            await watch.__aenter__()
            self._watch = watch
        batch = await self._watch.next_batch()
        self._taken.extend(self._writes(batch.events))
        if not batch.events:
            self._taken.append(_Write(batch.revision, deque()))

    def _writes(self, events: Iterable[Event]) -> Iterator[_Write]:
        for revision, changes in groupby(events, lambda event: event.revision):
            # Nested transactions can change a key twice, which a flat one must not.
            last = {event.kv.key: event for event in changes}
            yield _Write(revision, deque(map(self._op, last.values())))

    def _op(self, event: Event) -> Put | Delete:
        key = self._mapped(event.kv.key)
        return Put(key, event.kv.value) if event.kind is EventKind.PUT else Delete(key)

    def _mapped(self, key: bytes) -> bytes:
        return self._dest_prefix + key[len(self._prefix) :]


@dataclass(frozen=True, slots=True)
class _Write:
    """`revision` is complete once `ops` are written; 0 if more of the base follows."""

    revision: int
    ops: deque[Put | Delete]


def _op_bytes(op: Put | Delete) -> int:
    return len(op.key) + (len(op.value) if isinstance(op, Put) else 0)


@async_only
async def copy(
    source: Client,
    destination: Client,
    prefix: KeyLike = "",
    dest_prefix: KeyLike | None = None,
    *,
    start_revision: int = 0,
    txn_ops_max: int = TXN_OPS_MAX,
) -> None:
    """Mirror `prefix` into another store until cancelled, as `etcdctl make-mirror` does.

    `Copy` also reports progress.
    """
    async with Copy(
        source, destination, prefix, dest_prefix, start_revision=start_revision, txn_ops_max=txn_ops_max
    ) as copying:
        async for _ in copying:
            pass
