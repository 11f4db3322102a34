"""Lets threads read from an async iterator. One call runs at a time, and its result is kept until a thread takes it.

Invariants: no item is lost if a thread times out or is interrupted. Several threads can read; each item goes to one of
them. The next read resumes an abandoned call; if there is no next read, the call ends with its owner.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import CancelledError, Future
from typing import Any, Generic, TypeVar

import anyio

from trimaran_client.blocking.waiting import deadline_after, left_until, wait
from trimaran_client.portal import Portal

T = TypeVar("T")


class _Source(Generic[T]):
    """The part in the client's thread. Does not refer to the Pull, which may be deleted before it."""

    def __init__(self, bring: Callable[[deque[T]], Awaitable[None]]) -> None:
        self._bring = bring
        self._scope: anyio.CancelScope | None = None
        self._turn: anyio.Lock | None = None
        self._stopped = False
        self.brought: deque[T] = deque()

    async def fetch(self) -> None:
        """Stores the received item before it returns, so that cancelling a future loses nothing."""
        if self._turn is None:
            self._turn = anyio.Lock()
        async with self._turn:  # a cancelled call may still be running
            with anyio.CancelScope() as self._scope:
                if not self._stopped:
                    await self._bring(self.brought)

    def stop(self) -> None:
        self._stopped = True
        if self._scope is not None:
            self._scope.cancel()


class Pull(Generic[T]):
    """Returns what `receive` returns, one item at a time. `PullSeveral` is for a `receive` that returns sequences."""

    def __init__(self, portal: Portal[Any], receive: Callable[[], Awaitable[T]]) -> None:
        async def bring(brought: deque[T]) -> None:
            brought.append(await receive())

        self._begin(portal, bring)

    def _begin(self, portal: Portal[Any], bring: Callable[[deque[T]], Awaitable[None]]) -> None:
        self._portal = portal
        self._source = _Source(bring)
        self._lock = threading.Lock()
        self._pending: Future[None] | None = None

    def next(self, timeout_s: float | None = None) -> T:
        """The next item. Raises TimeoutError after `timeout_s`.

        An error of `receive` is raised in all waiting threads.
        """
        deadline = deadline_after(timeout_s)
        while True:
            with self._lock:
                if self._source.brought:
                    return self._source.brought.popleft()
                pending = self._pending
                if pending is None:
                    pending = self._pending = self._portal.submit(self._source.fetch)
            try:
                wait(pending, left_until(deadline))
            except CancelledError:
                pass  # another thread that waited for the same item was interrupted
            except TimeoutError:
                if pending.done():
                    self._ended(pending)
                    raise
                raise TimeoutError(f"nothing arrived within {timeout_s:g} s") from None
            except BaseException:
                self._ended(pending)
                raise
            self._ended(pending)

    def _ended(self, pending: Future[None]) -> None:
        with self._lock:
            if self._pending is pending:
                self._pending = None

    def __del__(self) -> None:
        if self._pending is not None and not self._portal.is_forked:
            self._portal.post(self._source.stop)


class PullSeveral(Pull[T]):
    """For streams with many items, where a thread switch per item would dominate the cost."""

    def __init__(self, portal: Portal[Any], receive: Callable[[], Awaitable[Iterable[T]]]) -> None:
        async def bring(brought: deque[T]) -> None:
            brought.extend(await receive())

        self._begin(portal, bring)
