"""Internal names of release 5aff342. Only their old import paths (trimaran/moved.txt) lead here."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

import anyio

from trimaran_client.client import Client
from trimaran_client.locks.deadline import waiting_for, waiting_until
from trimaran_client.queues.taking import QueuedValues
from trimaran_client.requests import SortBy
from trimaran_client.threads.portal import Portal
from trimaran_client.timeouts import CLEAN_UP_S

T = TypeVar("T")

WITHIN_S = CLEAN_UP_S


class LeaseKeeper(Protocol):
    def lose(self) -> None: ...


@asynccontextmanager
async def within(timeout_s: float | None, what: str, client: Client, prefix: bytes) -> AsyncIterator[None]:
    async with waiting_for(timeout_s, what, client, prefix) as ends_at:
        with waiting_until(ends_at):
            yield


async def take(client: Client, prefix: bytes, *, by: SortBy, timeout_s: float | None) -> bytes:
    return (await QueuedValues(client, prefix, by).take(timeout_s)).value


class Unbroken(Generic[T]):
    """A call that its caller's cancellation does not reach."""

    def __init__(self, call: Callable[[], Awaitable[T]], *, within_s: float = WITHIN_S) -> None:
        self.result: T | None = None
        self._call = call
        self._within_s = within_s

    async def run(self) -> T:
        with anyio.fail_after(self._within_s, shield=True):
            result = self.result = await self._call()
        return result


def wait(future: Future[T], timeout_s: float | None = None) -> T:
    try:
        return future.result(timeout_s)
    except TimeoutError:
        raise
    except BaseException:
        future.cancel()
        raise


def succeed(future: Future[Any], result: Any) -> None:
    if not future.done() and future.set_running_or_notify_cancel():
        future.set_result(result)


def fail(future: Future[Any], error: Exception) -> None:
    if not future.done() and future.set_running_or_notify_cancel():
        future.set_exception(error)


class Undoable(Generic[T]):
    """Opens something in the client's thread. If the caller cancels just as it opens, it is closed again.

    Both steps run in the same thread, so each sees what the other has done.
    """

    def __init__(self, portal: Portal[Any], undo: Callable[[T], Awaitable[None]]) -> None:
        self._portal = portal
        self._undo = undo
        self._given_up = False
        self._opened: T | None = None

    def submit(self, call: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> Future[T]:
        return self._portal.submit(self._open, partial(call, *args, **kwargs))

    def give_up(self) -> Future[None]:
        """The caller no longer wants it. Waiting for the returned future is optional."""
        return self._portal.submit(self._close)

    async def _open(self, call: Callable[[], Awaitable[T]]) -> T:
        opened = self._opened = await call()
        if self._given_up:
            await self._undo(opened)
        return opened

    async def _close(self) -> None:
        self._given_up = True
        if self._opened is not None:
            await self._undo(self._opened)
