"""Resumes a watch that an outage has ended, such as the repair of an embedded node. Every `Watch` reads through this.

A remote backend moves its watches between members itself, so they rarely end this way.
Invariant: no event is missed or repeated, even if a `receive` is cancelled while the watch is being created again.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import anyio

from trimaran.api.errors import ApiError, WatchCanceled
from trimaran_client.calls.backend import Backend, WatchStream
from trimaran_client.calls.outage import RETRY_S
from trimaran_client.data.requests import WatchFrom
from trimaran_client.data.values import WatchBatch


class ResumingStream:
    """A backend.WatchStream, after `open`. `waits_out` says which errors are not raised."""

    def __init__(self, backend: Backend, request: WatchFrom, waits_out: Callable[[ApiError], bool]) -> None:
        self.created_revision = 0
        self._backend = backend
        self._request = request
        self._waits_out = waits_out
        self._next_revision = request.start_revision
        #: None during an outage.
        self._stream: WatchStream | None = None
        self._wants_progress = self._is_closed = False

    async def open(self) -> None:
        self.created_revision = (await self._create()).created_revision
        self._next_revision = self._next_revision or self.created_revision + 1

    async def receive(self) -> WatchBatch:
        while True:
            stream = self._stream or await self._create()
            try:
                batch = await stream.receive()
            except ApiError as error:
                if self._is_closed or not self._waits_out(error):
                    raise
                await self._drop(stream)
                await anyio.sleep(RETRY_S)
                continue
            if batch.events:
                self._next_revision = batch.events[-1].revision + 1
            else:
                self._next_revision, self._wants_progress = max(self._next_revision, batch.revision + 1), False
            return batch

    async def request_progress(self) -> None:
        self._wants_progress = True
        if self._stream is not None:
            try:
                await self._stream.request_progress()
            except ApiError as error:
                if not self._waits_out(error):  # otherwise the next stream is asked
                    raise

    async def close(self) -> None:
        self._is_closed = True
        if self._stream is not None:
            await self._stream.close()

    async def _create(self) -> WatchStream:
        while not self._is_closed:
            try:
                stream = await self._backend.watch(replace(self._request, start_revision=self._next_revision))
            except ApiError as error:
                if not self._waits_out(error):
                    raise
                await anyio.sleep(RETRY_S)
                continue
            if self._is_closed or self._stream is not None:  # by another task, in the meantime
                await stream.close()
                return self._stream or await self._create()
            self._stream = stream
            if self._wants_progress:
                await self.request_progress()
            return stream
        raise WatchCanceled

    async def _drop(self, stream: WatchStream) -> None:
        self._stream = None
        with suppress(ApiError):  # it has ended already
            await stream.close()
