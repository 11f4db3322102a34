"""Software transactional memory: runs a function over keys, and retries it if its reads changed before the commit.

Each attempt has a read set and a write set. Nothing is written before the commit, which is one transaction of the
store. So the isolation levels differ only in what an attempt may read, and in what makes it run again.

Invariants: within an attempt, a key always has the same value, unless the attempt itself writes it. An attempt that
conflicts, or whose function raises, changes nothing in the store.
Source: etcd client/v3/concurrency/stm.go (levels and comparisons).
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar

import anyio

from trimaran.api.errors import Compacted, DeadlineExceeded
from trimaran_client.client import Client
from trimaran_client.data.kinds import async_only
from trimaran_client.data.requests import Compare, Delete, Get, Key, KeyLike, Put, encode_key, fresh
from trimaran_client.data.values import KeyValue, RangePage, TxnResult
from trimaran_client.process.system import SYSTEM

T = TypeVar("T")

#: Attempts before TooManyConflicts: about ten seconds with the backoff below. More conflicts are a design problem.
ATTEMPTS_MAX = 64
#: The wait before attempt n is random, below FIRST * 2^n and below LONGEST: from a round trip to what a user tolerates.
FIRST_WAIT_S_MAX = 0.002
LONGEST_WAIT_S_MAX = 0.25


class Isolation(Enum):
    """What a transaction can see of other clients' writes, from the strictest level to the weakest.

    All commits are atomic.

    Attributes:
        SERIALIZABLE_SNAPSHOT: like SERIALIZABLE, but it also runs again if another client wrote a key that it writes
            without reading, after its first read. So it never overwrites a value that the function could not know.
        SERIALIZABLE: all reads of an attempt are at one revision, that of the first read, so the function always sees a
            consistent state. It commits only if no key that it read has changed. Keys that it writes without reading
            may be overwritten.
        REPEATABLE_READS: it commits only if no key that it read has changed, so the committed result is serializable.
            But each key is read when the function asks for it. So before a commit that fails, the function may see an
            inconsistent state.
        READ_COMMITTED: it reads committed values, possibly old ones, and always commits. It may overwrite other
            clients' updates (lost update), and two transactions together may break a condition that each of them keeps
            (write skew).
    """

    SERIALIZABLE_SNAPSHOT = "serializable snapshot"
    SERIALIZABLE = "serializable"
    REPEATABLE_READS = "repeatable reads"
    READ_COMMITTED = "read committed"

    @property
    def _is_snapshot(self) -> bool:
        return self in (Isolation.SERIALIZABLE_SNAPSHOT, Isolation.SERIALIZABLE)


class TooManyConflicts(Exception):
    """In each attempt, other clients wrote keys that the transaction had read. Nothing was written."""

    _LIMIT = "attempts_max"

    def __init__(self, attempts: int, keys: Sequence[bytes]) -> None:
        self.attempts = attempts
        self.keys = tuple(keys)
        shown = ", ".join(key.decode(errors="backslashreplace") for key in self.keys[:8])
        super().__init__(
            f"the transaction conflicted in all {attempts} attempts, on some of {shown}: read fewer keys that "
            f"other clients write, or raise {self._LIMIT}"
        )

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.attempts, self.keys)


class _ConflictsUntilTimeout(TooManyConflicts, DeadlineExceeded):
    retry_safe = True
    _LIMIT = "the client's timeout_s"


@async_only
async def stm(
    client: Client,
    function: Callable[[Transaction], Awaitable[T]],
    *,
    isolation: Isolation = Isolation.SERIALIZABLE_SNAPSHOT,
    prefetch: Iterable[KeyLike] = (),
    attempts_max: int = ATTEMPTS_MAX,
) -> T:
    """Run `await function(txn)` and commit its puts and deletes; retry until there is no conflict.

    Returns the function's result from the committed attempt. The function may run many times, so it must have no other
    effects. If it raises, the error is passed on and nothing is written. `prefetch` lists keys to read in one request
    before it starts.

    Raises TooManyConflicts after `attempts_max`, and TooManyOps if it reads or writes more keys than a transaction of
    the store may have. If the commit raises an ApiError, `retry_safe` is true if it was definitely not applied. If it
    is cancelled during the commit, the commit may or may not take effect.

    The client's timeout never interrupts the function, but no attempt begins after it: the TooManyConflicts is then also
    a DeadlineExceeded.
    """
    if attempts_max <= 0:
        raise ValueError(f"attempts_max must be positive, got {attempts_max}")
    fetched = tuple(dict.fromkeys(map(encode_key, prefetch)))
    timeout_s = client.backend.call_timeout_s or math.inf
    deadline = anyio.current_time() + timeout_s
    known = await _fetch(client, fetched) if fetched else None
    txn = Transaction(client, isolation, known, stale=True)
    for attempt in range(attempts_max):
        if attempt:
            await anyio.sleep(_wait_s(attempt))
            if anyio.current_time() >= deadline:
                raise _ConflictsUntilTimeout(attempt, sorted(txn._keys_read | txn._keys_written))
            txn = Transaction(client, isolation, known, stale=False)
        try:
            result = await function(txn)
        except Compacted:
            if not txn.overtaken:
                raise
            known = None  # the snapshot was compacted while the function ran
            continue
        conflict = await txn._commit(fetched)
        if conflict is None:
            return result
        known = conflict
    raise TooManyConflicts(attempts_max, sorted(txn._keys_read | txn._keys_written))


def _wait_s(attempt: int) -> float:
    bound_s: float = min(LONGEST_WAIT_S_MAX, FIRST_WAIT_S_MAX * 2 ** min(attempt, 16))
    return SYSTEM.random.uniform(0, bound_s)


@dataclass(frozen=True, slots=True)
class _Known:
    """Keys and their state at one revision."""

    revision: int
    keys: dict[bytes, KeyValue | None]


class Transaction:
    """One attempt. Valid only while the function runs."""

    def __init__(self, client: Client, isolation: Isolation, known: _Known | None, *, stale: bool) -> None:
        self._client = client
        self._isolation = isolation
        self._known = known
        # A read from one member alone needs no round trip between members. If it returns stale data, the commit
        # conflicts, and the next attempt reads current data.
        self._serializable = stale and not isolation._is_snapshot
        self._base = known.revision if known is not None else 0
        self._reads: dict[bytes, KeyValue | None] = {}
        self._writes: dict[bytes, Put | Delete] = {}
        self.overtaken = False

    @property
    def _keys_read(self) -> set[bytes]:
        return set(self._reads)

    @property
    def _keys_written(self) -> set[bytes]:
        return set(self._writes)

    async def get(self, key: KeyLike) -> bytes | None:
        """The key's value, including this attempt's own writes. None if the key does not exist."""
        name = encode_key(key)
        written = self._writes.get(name)
        if written is not None:
            return written.value if isinstance(written, Put) else None
        kv = await self._read(name)
        return None if kv is None else kv.value

    async def rev(self, key: KeyLike) -> int:
        """The key's mod revision in the store, without this attempt's writes; 0 if it does not exist.

        Counts as a read.
        """
        kv = await self._read(encode_key(key))
        return 0 if kv is None else kv.mod_revision

    def put(self, key: KeyLike, value: bytes, *, lease: int = 0) -> None:
        name = encode_key(key)
        self._writes[name] = Put(name, value, lease)

    def delete(self, key: KeyLike) -> None:
        name = encode_key(key)
        self._writes[name] = Delete(name)

    async def _read(self, key: bytes) -> KeyValue | None:
        if key not in self._reads:
            if self._known is not None and key in self._known.keys:
                self._reads[key] = self._known.keys[key]
            else:
                self._reads.setdefault(key, await self._ask(key))  # another task may have read it meanwhile
        return self._reads[key]

    async def _ask(self, key: bytes) -> KeyValue | None:
        revision = self._base if self._isolation._is_snapshot else 0
        get = Get(key, revision=revision, serializable=self._serializable)
        try:
            page = await self._client.request(fresh(get) if self._isolation._is_snapshot and not revision else get)
        except Compacted:
            self.overtaken = True
            raise
        if not self._base:
            self._base = page.revision
        elif self._isolation._is_snapshot and not revision and page.revision != self._base:
            return await self._ask(key)  # a concurrent read has chosen the snapshot
        return page.kvs[0] if page.kvs else None

    async def _commit(self, prefetch: Sequence[bytes]) -> _Known | None:
        """None after a successful commit; after a conflict, the keys that the next attempt will need."""
        compare = self._conflicts()
        if not compare and not self._writes:
            return None
        wanted = tuple(dict.fromkeys((*self._reads, *prefetch))) if compare else ()
        result = await self._client.txn(
            compare=compare, success=tuple(self._writes.values()), failure=[Get(key) for key in wanted]
        )
        return None if result else _known(wanted, result)

    def _conflicts(self) -> list[Compare]:
        if self._isolation is Isolation.READ_COMMITTED:
            return []
        unchanged = [Key(key).mod_revision == (kv.mod_revision if kv else 0) for key, kv in self._reads.items()]
        if self._isolation is not Isolation.SERIALIZABLE_SNAPSHOT or not self._base:
            return unchanged
        blind = [key for key in self._writes if key not in self._reads]
        return unchanged + [Key(key).mod_revision < self._base + 1 for key in blind]


async def _fetch(client: Client, keys: Sequence[bytes]) -> _Known:
    return _known(keys, await client.txn(success=[fresh(Get(key)) for key in keys]))


def _known(keys: Sequence[bytes], result: TxnResult) -> _Known:
    found: dict[bytes, KeyValue | None] = {}
    for key, page in zip(keys, result.results, strict=True):
        assert isinstance(page, RangePage)
        found[key] = page.kvs[0] if page.kvs else None
    return _Known(result.revision, found)
