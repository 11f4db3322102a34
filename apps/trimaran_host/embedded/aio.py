"""A node for asyncio programs: it runs in its own thread, and the same client is used from the asyncio loop.

Does not use trio: trimaran_client/threads/ owns the thread and its loop. Cancelling an asyncio task cancels its call in the node's
thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from typing import Any, Generic, TypeVar, Unpack

import anyio
import anyio.lowlevel

from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger
from trimaran_client.calls.backend import Backend, CallOptions, LeaseHold, ResponseStream, Stage, WatchStream
from trimaran_client.client import Client
from trimaran_client.data.durations import seconds
from trimaran_client.data.named import shown_name
from trimaran_client.data.requests import WatchFrom
from trimaran_client.data.values import KeyValue, LeaseGrant, WatchBatch
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.embedded.deadlines import bounded
from trimaran_client.embedded.posted import PostedBackend, PostedCalls
from trimaran_client.life.closing import life_of
from trimaran_client.life.tasks import wait_uninterrupted
from trimaran_client.opening import Opening, OpeningBlock
from trimaran_client.threads.crossing import PortalCall
from trimaran_client.threads.mailbox import Mailbox
from trimaran_client.threads.portal import Portal, Receiver, Source
from trimaran_host.embedded.aio_tasks import in_running_loop
from trimaran_host.embedded.threaded import open_for_threads
from trimaran_host.embedded.trio_node import EmbeddedNode, NodeSettings, open_node
from trimaran_settings import syntax

T = TypeVar("T")

#: The list for the stages of this task's call, if it is traced.
_STAGES: ContextVar[list[Stage] | None] = ContextVar("_STAGES", default=None)


class Arrivals:
    """Delivers responses to an asyncio loop, with one wake-up for all that arrive together."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._mailbox: Mailbox[asyncio.Future[None]] = Mailbox(self._wake, _resolve)
        self.put = self._mailbox.put

    def _wake(self, empty: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # the loop has closed: no task waits for the response
            self.loop.call_soon_threadsafe(empty)


def _resolve(arrivals: list[asyncio.Future[None]]) -> None:
    for arrival in arrivals:
        if not arrival.done():
            arrival.set_result(None)


class AsyncioBackend(PostedBackend):
    """Runs each call in the node's thread, and returns its result to the asyncio loop that made it."""

    def __init__(self, portal: Portal[Any], inner: EmbeddedBackend, posted: PostedCalls) -> None:
        super().__init__(inner, posted, inner)
        self._portal = portal
        self._arrivals: Arrivals | None = None

    async def in_task(self, call: Callable[..., Coroutine[Any, Any, T]], *args: Any, **kwargs: Any) -> T:
        stages = _STAGES.get()
        if stages is None:
            return await asyncio.wrap_future(self._portal.submit(call, *args, **kwargs))
        return await asyncio.wrap_future(self._portal.submit(self._staged, stages, partial(call, *args, **kwargs)))

    async def staged(self, call: Coroutine[Any, Any, T], stages: list[Stage]) -> T:
        token = _STAGES.set(stages)
        try:
            return await call
        finally:
            _STAGES.reset(token)

    async def _staged(self, stages: list[Stage], call: Callable[[], Coroutine[Any, Any, T]]) -> T:
        return await self._inner.staged(call(), stages)

    async def _opened(
        self, undo: Callable[[T], Awaitable[None]], call: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any
    ) -> T:
        """Like `in_task`, for a result that must be closed if the task is cancelled before it arrives."""
        opening = PortalCall(partial(call, *args, **kwargs), undo)
        try:
            return await asyncio.wrap_future(self._portal.future_of(opening))
        except asyncio.CancelledError:
            self._portal.abandon(opening)
            raise

    def using(self, options: CallOptions) -> Backend:
        return bounded(
            AsyncioBackend(self._portal, self._inner.with_options(options), self._posted), options, self._inner.calls
        )

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        if _STAGES.get() is not None:
            return await self.in_task(self._inner.call, path, request, endpoint=endpoint)
        return await super().call(path, request, endpoint=endpoint)

    async def get(self, key: bytes) -> KeyValue | None:
        await anyio.lowlevel.checkpoint_if_cancelled()  # a direct read does not wait
        return await super().get(key)

    async def round_trip(self, path: str, request: bytes) -> bytes:
        loop, arrivals = asyncio.get_running_loop(), self._arrivals
        if arrivals is None or arrivals.loop is not loop:
            self._arrivals = arrivals = Arrivals(loop)
        arrival: asyncio.Future[None] = loop.create_future()
        call = self.start(path, request, partial(arrivals.put, arrival))
        try:
            await arrival
        except asyncio.CancelledError:
            self._posted.cancel(call)
            raise
        return call.result()

    async def stream(self, path: str, request: bytes, *, endpoint: str | None = None) -> AsyncioResponses[bytes]:
        responses = await self._opened(_close, self._inner.stream, path, request, endpoint=endpoint)
        return AsyncioResponses(self._portal, responses)

    async def watch(self, request: WatchFrom) -> AsyncioWatch:
        return AsyncioWatch(self._portal, await self._opened(_close, self._inner.watch, request))

    async def lease_hold(self, grant: LeaseGrant) -> AsyncioHold:
        return AsyncioHold(self._portal, await self._opened(_stop_renewing, self._inner.lease_hold, grant))


async def _close(stream: ResponseStream | WatchStream) -> None:
    await stream.close()


async def _stop_renewing(hold: LeaseHold) -> None:
    """Stop renewing the lease and let it expire."""
    await hold.stop(revoke=False)


def _seen(future: asyncio.Future[Any]) -> None:
    if not future.cancelled():
        future.exception()


class AsyncioResponses(Generic[T]):
    def __init__(self, portal: Portal[Any], stream: Source[T]) -> None:
        self._receiver = Receiver(portal, stream)

    async def receive(self) -> T:
        """Receive the next item. Shielded: if the task is cancelled, an item in flight goes to the next call."""
        future = asyncio.wrap_future(self._receiver.next())
        try:
            received = await asyncio.shield(future)
        except asyncio.CancelledError:
            future.add_done_callback(_seen)  # the next call raises a failure; this avoids asyncio's warning about it
            raise
        except BaseException:
            self._receiver.taken()
            raise
        self._receiver.taken()
        return received

    async def close(self) -> None:
        await asyncio.wrap_future(self._receiver.close())


class AsyncioWatch(AsyncioResponses[WatchBatch]):
    def __init__(self, portal: Portal[Any], stream: WatchStream) -> None:
        super().__init__(portal, stream)
        self.created_revision = stream.created_revision
        self._portal = portal
        self._stream = stream

    async def request_progress(self) -> None:
        await asyncio.wrap_future(self._portal.submit(self._stream.request_progress))


class AsyncioHold:
    def __init__(self, portal: Portal[Any], hold: LeaseHold) -> None:
        self._portal = portal
        self._hold = hold

    @property
    def lost(self) -> bool:
        return self._hold.lost

    @property
    def ends_at(self) -> float:
        return self._hold.ends_at

    async def wait_lost(self) -> None:
        await asyncio.wrap_future(self._portal.submit(self._hold.wait_lost))

    async def stop(self, *, revoke: bool) -> None:
        stopping = asyncio.wrap_future(self._portal.submit(self._hold.stop, revoke=revoke))
        stopping.add_done_callback(_seen)
        await asyncio.shield(stopping)  # if it were cancelled before it began, the lease would be renewed forever


class AsyncioNode(Client):
    """The client of a node that runs in its own thread."""

    def __init__(
        self, backend: AsyncioBackend, client_urls: tuple[str, ...], _data_dir: str | bytes | None = None
    ) -> None:
        super().__init__(backend)
        self._data_dir = _data_dir
        self.client_urls = client_urls

    def _shown_name(self) -> str | bytes | None:
        return self._data_dir


def open_node_asyncio(
    *,
    plugins: Plugins | None = None,
    log: Logger | None = None,
    open_timeout_s: float | timedelta | None = None,
    **settings: Unpack[NodeSettings],
) -> Opening[AsyncioNode]:
    """Run a store inside this asyncio program, which is then its only user. To share one between processes, use `open_store`.

    >>> import asyncio, trimaran
    >>> async def main():
    ...     async with trimaran.open_node_asyncio(data_dir="data") as node:
    ...         print(await node.increment("starts"))
    >>> asyncio.run(main())
    1

    The node has a thread of its own, but functions in the setting `tasks` run in the calling loop.

    Args:
        settings: the flags of `trimaran serve`, with underscores, such as `data_dir`, `storage` or
            `listen_client_urls`.
        plugins: a registry of plugins to use instead of the installed ones.
        log: a structlog logger. By default, it logs to the standard logger "trimaran".
        open_timeout_s: how long to wait until the node is ready, and for another process to release the
            directory. By default, there is no limit for the first, and no wait for the second.

    Raises TimeoutError after `open_timeout_s`, for example without a quorum, or a StartupError, such as
    ConfigError. If its storage fails, calls raise Stopped, and exiting the block raises NodeError.
    """
    return OpeningBlock(_run_node(partial(open_node, plugins=plugins, log=log), settings, seconds(open_timeout_s)))


def _backend(portal: Portal[Any], client: Client) -> AsyncioBackend:
    inner = client.backend
    assert isinstance(inner, EmbeddedBackend), "expected an embedded node"
    return AsyncioBackend(portal, inner, PostedCalls(portal, inner.calls))


def _with_tasks_in_this_loop(settings: NodeSettings) -> NodeSettings:
    try:
        given = syntax.PLUGINS.parse(settings.get("tasks") or ())
    except ValueError:
        return settings  # `open_node` reports it
    tasks = [in_running_loop(each, lambda portal, client: Client(_backend(portal, client))) for each in given]
    return {**settings, "tasks": tasks} if tasks else settings


@asynccontextmanager
async def _run_node(
    opening: Callable[..., Opening[EmbeddedNode]], settings: NodeSettings, timeout_s: float | None
) -> AsyncIterator[AsyncioNode]:
    name = settings.get("name") or "default"
    portal = Portal(partial(open_for_threads, opening, _with_tasks_in_this_loop(settings), timeout_s), name)
    ready = portal.start()
    try:
        opened = asyncio.wrap_future(ready)
        try:
            async with asyncio.timeout(timeout_s):
                node = await opened
        except TimeoutError as error:
            if not opened.cancelled():
                raise
            raise TimeoutError(f"node {name} was not ready within {timeout_s:g} s: is a majority running?") from error
        try:
            yield AsyncioNode(_backend(portal, node), node.client_urls, shown_name(node))
        finally:
            await life_of(node.backend).close()
    finally:
        closed, closing = anyio.Event(), asyncio.wrap_future(portal.close())
        closing.add_done_callback(lambda _: closed.set())
        await wait_uninterrupted(lambda: [closed])
        portal.join()  # it has only its last callbacks left
        closing.result()
