"""The watch that a program uses: an async context manager, and an async iterator of events or of batches."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import TYPE_CHECKING, NoReturn

from trimaran.api.errors import ApiError, Canceled, Repairing, Stopped, WatchCanceled
from trimaran_client.calls.backend import Backend, WatchStream
from trimaran_client.calls.outage import is_outage
from trimaran_client.calls.resuming import ResumingStream
from trimaran_client.data.named import Named
from trimaran_client.data.requests import KeyLike, WatchFrom
from trimaran_client.data.values import Event, WatchBatch
from trimaran_client.life.lifetime import Lifetime, NotOpen


class WatchClosed(NotOpen, WatchCanceled, Canceled):
    text = "the watch is closed: its block has exited"

    __init__ = WatchCanceled.__init__


class Watch(Named):
    """A watch. It delivers all changes that are made after its block was entered.

    Iterate over the watch for single events, or over `batches()`, but not over both. It resumes after a lost connection
    or a repair. It ends with its block, or with an error: WatchCompacted if events that it needs were compacted, its
    subclass StoreReplaced after a restore, another ApiError if its permission or its embedded node is gone.

    Attributes:
        next_revision: the `start_revision` for a new watch that continues here: all events before this revision were
            delivered. 0 until the block is entered, if the watch was started without a revision.
    """

    def __init__(self, backend: Backend, request: WatchFrom) -> None:
        self._backend, self._key = backend, request.key
        self._stream = ResumingStream(backend, request, self._waits_out)
        self._lifetime = Lifetime("watch", "client.watch(...)")
        self._left: list[tuple[Event | None, int]] = []
        self._outlasts_outages = False
        self.next_revision = request.start_revision

    def _shown_name(self) -> KeyLike:
        return self._key

    async def __aenter__(self) -> Watch:
        with self._lifetime.opening():
            await self._stream.open()
        self.next_revision = self.next_revision or self._stream.created_revision + 1
        return self

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        self._left = []
        with suppress(Stopped):  # the node has stopped, and the watch with it
            await self._stream.close()

    def __aiter__(self) -> AsyncIterator[Event]:
        return self

    if not TYPE_CHECKING:  # a type checker would accept the loop

        def __iter__(self) -> NoReturn:
            raise TypeError("this watch is async: use `async with ... as watch:` and `async for event in watch`")

    async def __anext__(self) -> Event:
        self._lifetime.check_owner()
        while True:
            self._left = self._left or (await next_steps(self))[::-1]
            event, self.next_revision = self._left.pop()
            if event is not None:
                return event

    def batches(self) -> Batches:
        """Iterate over batches: all events of one or more revisions. A batch without events only reports progress."""
        return Batches(self)

    async def next_batch(self) -> WatchBatch:
        batch = await self._entered().receive()
        self.next_revision = max(self.next_revision, batch.revision + 1)
        return batch

    async def request_progress(self) -> None:
        """Ask for a batch without events, which arrives when all events up to its revision are delivered."""
        await self._entered().request_progress()

    def _waits_out(self, error: ApiError) -> bool:
        """A program's own watch reports what it was asked to: NoLeader, or the maximum age of a plugin's stream."""
        return is_outage(self._backend, error) if self._outlasts_outages else isinstance(error, Repairing)

    def _entered(self) -> WatchStream:
        if self._lifetime.is_closed:
            raise WatchClosed
        self._lifetime.check()
        return self._stream


def outlasting(watch: Watch) -> Watch:
    """For a recipe's own watch, which must resume after any outage, whatever the options of its client are."""
    watch._outlasts_outages = True
    return watch


class Batches:
    """The batches of a watch. Not a generator, because a generator would have to be closed after a `break`."""

    def __init__(self, watch: Watch) -> None:
        self._watch = watch

    def __aiter__(self) -> Batches:
        return self

    async def __anext__(self) -> WatchBatch:
        return await self._watch.next_batch()


async def next_steps(watch: Watch) -> list[tuple[Event | None, int]]:
    """The next batch's events, each with the `next_revision` after it; [(None, next_revision)] if it has none."""
    batch = await watch.next_batch()
    if not batch.events:
        return [(None, watch.next_revision)]
    after = [event.revision for event in batch.events[1:]]
    return list(zip(batch.events, [*after, watch.next_revision], strict=True))
