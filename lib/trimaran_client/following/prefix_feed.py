"""Tracks a prefix: first all its keys at one revision, then every change; after a compaction or restore, all keys again.

The watch starts at the revision after the read, so no change is missed and none is delivered twice. The recipes decide
what to do with the result (cache.py, naming.py, mirror.py).

Invariants: the revisions that `next` returns increase, unless the store was replaced; a cancelled `next` loses nothing.
Between a PrefixContents and the result before it, the individual changes are not known.
"""

from __future__ import annotations

from dataclasses import dataclass

import anyio

from trimaran.api.errors import ApiError, Compacted, FutureRev, StatusCode
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import is_outage, retry_during_outage
from trimaran_client.calls.watching import Watch, outlasting
from trimaran_client.data.requests import KeyLike, encode_key
from trimaran_client.data.values import Event, KeyValue

PAGE_SIZE = 1_000


@dataclass(frozen=True, slots=True)
class PrefixContents:
    """All keys of the prefix, in order, at `revision`."""

    revision: int
    kvs: tuple[KeyValue, ...]


@dataclass(frozen=True, slots=True)
class Changes:
    """The changes up to and including `revision`; `events` is empty if there were none."""

    revision: int
    events: tuple[Event, ...]


class TooLarge(Exception):
    """The keys under the prefix are larger than the limit. Use a smaller prefix, or a higher limit.

    Attributes:
        size_bytes: the size when the limit was exceeded; `size_bytes_max` is the limit.
    """

    def __init__(self, prefix: bytes, size_bytes: int, size_bytes_max: int) -> None:
        self.prefix, self.size_bytes, self.size_bytes_max = prefix, size_bytes, size_bytes_max
        super().__init__(
            f"the keys under {prefix!r} take at least {size_bytes} bytes, over the limit of {size_bytes_max}: "
            "use a smaller prefix or a higher limit"
        )

    def __reduce__(self) -> tuple[object, ...]:
        return TooLarge, (self.prefix, self.size_bytes, self.size_bytes_max)


def size_bytes(kv: KeyValue) -> int:
    return len(kv.key) + len(kv.value)


class PrefixFeed:
    """`async with PrefixFeed(client, prefix) as feed:`, then call `await feed.next()` repeatedly.

    Raises errors that end a watch permanently (node gone, permission revoked), and TooLarge above `size_bytes_max`.
    """

    def __init__(
        self, client: BaseClient, prefix: KeyLike, *, page_size: int = PAGE_SIZE, size_bytes_max: int | None = None
    ) -> None:
        self.prefix = encode_key(prefix)
        self._client = client
        self._page_size = page_size
        self._size_bytes_max = size_bytes_max
        self._watch: Watch | None = None
        self._has_begun = False
        #: The generation of the store from which the last result came (`Backend.generation`).
        self.generation = 0

    async def __aenter__(self) -> PrefixFeed:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._unwatch()

    async def next(self) -> PrefixContents | Changes:
        while True:
            try:
                if self._watch is None and self._has_begun:
                    return await retry_during_outage(
                        self._client.backend, self._begin, is_transient=_is_outage_or_reset
                    )
                if self._watch is None:
                    return await self._begin()
                batch = await self._watch.next_batch()
            except (Compacted, FutureRev):  # the latter if the store went back between two pages
                await self._unwatch()
                continue
            # A server that is catching up may report a revision whose events it has not all sent yet.
            return Changes(batch.events[-1].revision if batch.events else batch.revision, batch.events)

    async def request_progress(self) -> None:
        """Make `next` return when everything up to now is known, even without changes.

        Does nothing while it reads keys.
        """
        if self._watch is not None:
            await self._watch.request_progress()

    async def _begin(self) -> PrefixContents:
        snapshot, generation = await self._read(), self._client.backend.generation
        watch = outlasting(self._client.watch_prefix(self.prefix, start_revision=snapshot.revision + 1))
        await watch.__aenter__()
        self._watch, self._has_begun, self.generation = watch, True, generation
        return snapshot

    async def _read(self) -> PrefixContents:
        size = 0
        kvs = []
        scan = self._client.scan(self.prefix, page_size=self._page_size)
        async for kv in scan:
            size += size_bytes(kv)
            if self._size_bytes_max is not None and size > self._size_bytes_max:
                raise TooLarge(self.prefix, size, self._size_bytes_max)
            kvs.append(kv)
        return PrefixContents(scan.revision, tuple(kvs))

    async def _unwatch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            with anyio.CancelScope(shield=True):
                await watch.__aexit__(None, None, None)


def _is_outage_or_reset(backend: Backend, error: ApiError) -> bool:
    """Like the watch, a feed outlasts a stream that a proxy resets."""
    return is_outage(backend, error) or error.code is StatusCode.INTERNAL
