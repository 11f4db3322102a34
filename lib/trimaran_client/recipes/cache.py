"""A cache: a local copy of all keys with a prefix, updated by a watch. Reads are immediate or linearizable.

Reads:

    peek, peek_prefix   return the copy's current state: exactly the prefix at `revision`, which may lag behind the
                        store. Later peeks never return older state. They do not need a server, and are not checkpoints.
    get                 is linearizable: it includes every write that any client finished before the call. It asks the
                        server for the key without its value, then waits until the copy has reached that state.
    wait_revision(r)    returns when the copy has reached revision r, so that a later peek includes the write that
                        returned r, and all earlier ones. It asks the server if no event of the prefix arrives first
                        (catching_up.py).
    changes             iterates over every later change, in order, with the previous value.

The copy always changes by whole revisions. If the watch needs history that was compacted, or the store was
restored or replaced, the prefix is read again.
`changes` then gives the differences between the old and the new copy: a key that was created and deleted in between is
missing, and a deletion has the revision of the new read.

Invariants: `revision` decreases only if the store was replaced.
The copy's keys and values take at most `size_bytes_max` bytes. So do the
changes kept for readers, of which there are at most `history`.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.client import Client
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Get, KeyLike, encode_key
from trimaran_client.data.values import Event, EventKind, KeyValue, StoreReplaced
from trimaran_client.following.follower import Follower
from trimaran_client.following.prefix_feed import PAGE_SIZE, Changes, PrefixContents, PrefixFeed, TooLarge, size_bytes
from trimaran_client.life.timeouts import one_call
from trimaran_client.recipes.catching_up import Goal, read_goal, reports_progress_early

SIZE_BYTES_MAX = 64 * 1024 * 1024
HISTORY = 10_000
#: A server may ignore a progress request while the watch lags behind: the request is resent after this long.
RESEND_S = 0.1


class ChangesLost(Exception):
    """A reader of `changes` was too slow, and unread changes were dropped. Read the copy and start over.

    Attributes:
        lost: the number of dropped changes.
    """

    def __init__(self, lost: int) -> None:
        self.lost = lost
        super().__init__(
            f"{lost} changes were dropped: read faster, keep a longer history, or read the copy and start over"
        )

    def __reduce__(self) -> tuple[object, ...]:
        return ChangesLost, (self.lost,)


@dataclass(frozen=True, slots=True)
class Peek:
    """The state of a key at `revision`; None if it did not exist."""

    revision: int
    kv: KeyValue | None


class Cache(Named, Follower):
    """`async with Cache(client, "config/") as cache:`. In the block, the copy is complete. Its keys include the prefix.

    While no server responds, the copy goes stale, and `get` waits as long as other calls of the client do. The cache
    fails with TooLarge, or if the watch ends permanently (permission revoked, embedded node closed). Then `get`,
    `wait_revision` and `changes` raise that error; peeks still return the last state, and `error` has the error.
    """

    #: The number of changes so far.
    _counted: int = 0

    def __init__(
        self,
        client: Client,
        prefix: KeyLike,
        *,
        size_bytes_max: int = SIZE_BYTES_MAX,
        history: int = HISTORY,
        page_size: int = PAGE_SIZE,
    ) -> None:
        check_async(client)
        self.prefix = encode_key(prefix)
        self.revision = 0
        self.size_bytes = 0
        self._client = client
        self._size_bytes_max = size_bytes_max
        self._following = PrefixFeed(client, prefix, page_size=page_size, size_bytes_max=size_bytes_max)
        super().__init__("cache", "Cache(client, prefix)", self._following)
        self._kvs: dict[bytes, KeyValue] = {}
        self._order: list[bytes] | None = None
        #: The revision of the last event or read.
        self._last_revision = 0
        self._goal: Goal | None = None
        self._by_goals = False
        self._history: deque[Event] = deque()
        self._history_max = history
        self._history_bytes = 0
        self._wanted: list[int] = []
        self._new_wish = False
        #: Odd during an update, so that other threads can tell whether they have seen a consistent state.
        self._sequence = 0

    def _shown_name(self) -> bytes:
        return self.prefix

    async def __aenter__(self) -> Cache:
        """Returns after the prefix was read. Raises ApiError, TooLarge."""
        with self._lifetime.opening():
            try:
                first = await self._following.next()
                self._by_goals = await reports_progress_early(self._client)
                self._take(first)
            except BaseException:
                await self._following.__aexit__(None, None, None)
                raise
        self._tasks.start_soon(self._follow, self._feed, f"the cache of {self.prefix!r} is no longer updated")
        self._tasks.start_soon(self._ask)
        return self

    # -- reads

    def peek(self, key: KeyLike) -> Peek:
        """Read a key from the local copy, without a call to the server. The result's `kv` is None if the key is missing.

        >>> with trimaran.recipes.BlockingCache(store, "config/") as cache:
        ...     cache.wait_revision(store.put("config/port", b"8080").revision)
        ...     cache.peek("config/port").kv.value
        b'8080'

        The copy may lag behind the store; `get` never does.
        """
        return Peek(self.revision, self._kvs.get(self._checked_key(key)))

    def peek_prefix(self, prefix: KeyLike | None = None) -> tuple[KeyValue, ...]:
        """All keys that start with `prefix`, or all keys of the cache for None; in order, at `revision`."""
        self._lifetime.check()
        wanted = self.prefix if prefix is None else self._checked_key(prefix)
        if self._order is None:
            self._order = sorted(self._kvs)
        end = bisect_right(self._order, wanted, key=lambda key: key[: len(wanted)])
        return tuple([self._kvs[key] for key in self._order[bisect_left(self._order, wanted) : end]])

    def __len__(self) -> int:
        self._lifetime.check()
        return len(self._kvs)

    async def get(self, key: KeyLike) -> KeyValue | None:
        """Linearizable. Asks the server for the key without its value; usually the copy already has that state."""
        encoded = self._checked_key(key)
        self._check()
        with one_call(self._client.backend, "the read"):
            page = await self._client.request(Get(encoded, keys_only=True))
            if page.kvs:
                await self._catch_up(lambda: self._has(encoded, page.kvs[0].mod_revision))
            else:
                await self._catch_up(lambda: not self._has_older(encoded, page.revision))
        return self._kvs.get(encoded)

    def _has(self, key: bytes, mod_revision: int) -> bool:
        """Whether the copy has this put of the key, or a later change."""
        kv = self._kvs.get(key)
        return kv.mod_revision >= mod_revision if kv is not None else self._last_revision >= mod_revision

    def _has_older(self, key: bytes, revision: int) -> bool:
        """Whether the copy still has a put of the key that was deleted by `revision`."""
        kv = self._kvs.get(key)
        return kv is not None and kv.mod_revision <= revision

    async def wait_revision(self, revision: int) -> None:
        """Wait until the copy has reached `revision`, so that a later peek includes the write at that revision.

        Raises StoreReplaced if the store goes back to an earlier revision during the wait.
        """
        self._check()
        await anyio.lowlevel.checkpoint()
        self._wanted.append(revision)
        self._new_wish |= revision > self.revision
        self._changed.send()
        try:
            await self._catch_up(lambda: self.revision >= revision)
        finally:
            self._wanted.remove(revision)
        if self.revision < revision:
            raise StoreReplaced(self.revision)

    def changes(self) -> CacheChanges:
        """Return an iterator over all changes from now on. An event's `prev_kv` is set if the copy had it."""
        self._lifetime.check()
        return CacheChanges(self)

    async def _catch_up(self, reached: Callable[[], bool]) -> None:
        """Wait until a copy of the current store has `reached` a state, or a store that replaces it has been read."""
        feed, current = self._following, self._client.backend.generation
        await self._until(lambda: feed.generation > current or (feed.generation == current and reached()))

    async def _until(self, reached: Callable[[], bool]) -> None:
        while not reached():
            self._check()
            await self._changed.wait()

    def _checked_key(self, key: KeyLike) -> bytes:
        """Raises ValueError for a key outside the prefix, because the cache does not know whether it exists."""
        self._lifetime.check()
        encoded = encode_key(key)
        if not encoded.startswith(self.prefix):
            raise ValueError(f"key {encoded!r} is not in this cache: it holds only the prefix {self.prefix!r}")
        return encoded

    # -- updating the copy

    async def _feed(self) -> None:
        self._take(await self._following.next())

    async def _ask(self) -> None:
        """Request progress as long as a reader waits for a revision that may produce no event."""
        while True:
            while not self._waited_for:
                await self._changed.wait()
            self._new_wish = False
            # Errors are ignored: either `_feed` notices that the watch has ended, or the request is resent.
            with suppress(ApiError):
                await self._ask_once()
            with anyio.move_on_after(RESEND_S):
                while self._waited_for and not self._new_wish:
                    await self._changed.wait()

    async def _ask_once(self) -> None:
        if self._by_goals:
            self._goal = await read_goal(self._client, self.prefix)
            self._reach_goal()
        else:
            await self._following.request_progress()

    def _reach_goal(self) -> None:
        goal = self._goal
        if goal is not None and goal.reached(self._last_revision, len(self._kvs)):
            self._goal = None
            self.revision = max(self.revision, goal.revision)
            self._changed.send()

    @property
    def _waited_for(self) -> bool:
        return self.error is None and any(revision > self.revision for revision in self._wanted)

    def _take(self, update: PrefixContents | Changes) -> None:
        self._sequence += 1
        try:
            self._update(update)
        finally:
            self._sequence += 1

    def _update(self, update: PrefixContents | Changes) -> None:
        if isinstance(update, Changes):
            self._apply(update.events)
        elif self._last_revision:
            self._apply(tuple(self._difference(update)))
            self.revision, self._goal = update.revision, None  # both may belong to a store that was replaced
        else:
            self._kvs = {kv.key: kv for kv in update.kvs}
            self.size_bytes = sum(size_bytes(kv) for kv in update.kvs)
        if isinstance(update, PrefixContents) or update.events:
            self._last_revision = update.revision
        # Unsolicited progress is correct on every server, and none is requested from servers that may respond too
        # early.
        self.revision = max(self.revision, update.revision)
        self._changed.send()
        self._reach_goal()
        if self.size_bytes > self._size_bytes_max:
            raise TooLarge(self.prefix, self.size_bytes, self._size_bytes_max)

    def _difference(self, update: PrefixContents) -> Iterator[Event]:
        now = {kv.key for kv in update.kvs}
        for key in sorted(self._kvs):
            if key not in now:
                yield Event(EventKind.DELETE, KeyValue(key, mod_revision=update.revision))
        for kv in sorted(update.kvs, key=lambda kv: kv.mod_revision):
            if self._kvs.get(kv.key) != kv:
                yield Event(EventKind.PUT, kv)

    def _apply(self, events: Iterable[Event]) -> None:
        for event in events:
            before = self._kvs.pop(event.kv.key, None)
            if before is not None:
                self.size_bytes -= size_bytes(before)
            if event.kind is EventKind.PUT:
                self._kvs[event.kv.key] = event.kv
                self.size_bytes += size_bytes(event.kv)
            if (before is None) == (event.kind is EventKind.PUT):
                self._order = None
            self._keep(Event(event.kind, event.kv, before))

    def _keep(self, event: Event) -> None:
        self._counted += 1
        self._history.append(event)
        self._history_bytes += _event_bytes(event)
        while len(self._history) > self._history_max or self._history_bytes > self._size_bytes_max:
            self._history_bytes -= _event_bytes(self._history.popleft())

    # -- for CacheChanges

    def _change(self, number: int) -> Event:
        """The change with this number, from 0. Raises ChangesLost."""
        at = number - (self._counted - len(self._history))
        if at < 0:
            raise ChangesLost(-at)
        return self._history[at]

    async def _wait_change(self, number: int) -> None:
        """Wait for the change. Raises the error that ended the cache, but only after all earlier changes were read."""
        await self._until(lambda: number < self._counted or self._lifetime.is_closed)


def _event_bytes(event: Event) -> int:
    return size_bytes(event.kv) + (0 if event.prev_kv is None else size_bytes(event.prev_kv))


class CacheChanges:
    """An async iterator that starts with the next change, and ends when the cache is closed.

    Cancelling a wait loses no change; there is nothing to close.
    """

    def __init__(self, cache: Cache) -> None:
        self._cache = cache
        self._next = cache._counted

    def __aiter__(self) -> CacheChanges:
        return self

    async def __anext__(self) -> Event:
        """Raises ChangesLost."""
        await self._cache._wait_change(self._next)
        if self._next == self._cache._counted:  # the cache is closed
            raise StopAsyncIteration
        event = self._cache._change(self._next)
        self._next += 1
        return event


def peek_unless_changing(cache: Cache, key: KeyLike) -> Peek | None:
    """`Cache.peek` for another thread. None if the cache's own thread was applying a change meanwhile."""
    sequence = cache._sequence
    if sequence % 2:
        return None
    found = cache.peek(key)
    if sequence != cache._sequence:
        return None
    return found
