"""A watch on an embedded node: a direct call with its own stream (backend.WatchStream)."""

from __future__ import annotations

from collections.abc import Mapping

import trio

from trimaran.api import messages as pb
from trimaran.api.call import StreamHandler
from trimaran_client.data import wire
from trimaran_client.data.requests import WatchFrom
from trimaran_client.data.values import WatchBatch
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.embedded.task_calls import LocalStreamCall

_WATCH = "/etcdserverpb.Watch/Watch"


async def open_watch(calls: EmbeddedCalls, request: WatchFrom, metadata: Mapping[str, str]) -> EmbeddedWatch:
    """Returns when the watch is active. Raises the error if it is rejected, for example WatchCompacted."""
    await calls.maybe_yield()
    call = LocalStreamCall(_WATCH, metadata)
    handler: StreamHandler = calls.method(_WATCH).start(call)
    handler.on_message(wire.watch_request(request).SerializeToString())
    calls.open.add(call)
    try:
        created = pb.WatchResponse.FromString(await call.receive())
    except BaseException:
        calls.end_call(call)
        raise
    if created.canceled:
        calls.end_call(call)
        raise wire.watch_error(created)
    return EmbeddedWatch(calls, call, handler, created.header.revision)


class EmbeddedWatch:
    """A watch with its own stream (backend.WatchStream). Unread events stay in the store's history, not in memory."""

    def __init__(
        self, calls: EmbeddedCalls, call: LocalStreamCall, handler: StreamHandler, created_revision: int
    ) -> None:
        self.created_revision = created_revision
        self._calls = calls
        self._call = call
        self._handler = handler

    async def receive(self) -> WatchBatch:
        response = pb.WatchResponse.FromString(await self._call.receive())
        if response.canceled:
            self._calls.end_call(self._call)
            raise wire.watch_error(response)
        return wire.watch_batch(response)

    async def request_progress(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        request = pb.WatchRequest(progress_request=pb.WatchProgressRequest())
        self._handler.on_message(request.SerializeToString())

    async def close(self) -> None:
        self._calls.end_call(self._call)
