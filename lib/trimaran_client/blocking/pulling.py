"""Lets threads read from an async iterator. One call runs at a time, and its result is kept until a thread takes it.

Invariants: no item is lost if a thread times out or is interrupted. Several threads can read; each item goes to one of
them. The next read continues a call that has timed out; if there is no next read, the call ends with its owner.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Generic, TypeVar

import anyio
import anyio.lowlevel

from trimaran_client.blocking.waiting import begin, call_in, deadline_after, left_until, wait_unless_lost
from trimaran_client.threads.crossing import PortalCall
from trimaran_client.threads.portal import Portal

T = TypeVar("T")


class _Source(Generic[T]):
    """The part in the client's thread. Does not refer to the Pull, which may be deleted before it."""

    def __init__(self, bring: Callable[[deque[T]], Awaitable[None]]) -> None:
        self._bring = bring
        self._turn: anyio.Lock | None = None
        self.brought: deque[T] = deque()
        #: While a call continues after a timeout: abandons it when the Pull is deleted.
        self.guard: object = None

    async def fetch(self) -> None:
        """Stores the received item before it returns, so that abandoning the call loses nothing."""
        if self._turn is None:
            self._turn = anyio.Lock(fast_acquire=True)
        async with self._turn:  # another thread's call may be running
            if not self.brought:
                await self._bring(self.brought)


class Pull(Generic[T]):
    """Returns what `receive` returns, one item at a time. `PullSeveral` is for a `receive` that returns sequences."""

    _NOTHING = "nothing arrived"

    def __init__(self, portal: Portal[Any], receive: Callable[[], Awaitable[T]]) -> None:
        async def bring(brought: deque[T]) -> None:
            brought.append(await receive())

        self._begin(portal, bring)

    def _begin(self, portal: Portal[Any], bring: Callable[[deque[T]], Awaitable[None]]) -> None:
        self._portal = portal
        self._source = _Source(bring)
        self._pending: PortalCall[None] | None = None

    def take(self, taken: list[T], timeout_s: float | None) -> None:
        """Move the next item to `taken`. A caller that is interrupted before it returns the item calls `put_back`.

        Raises TimeoutError after `timeout_s`; with 0, unless an item has already arrived. An error of `receive` is raised
        in all waiting threads.
        """
        deadline = deadline_after(timeout_s)
        while not self._move(taken):
            if not self._fetch(left_until(deadline)):
                raise TimeoutError(f"{self._NOTHING} within {timeout_s:g} s")

    def put_back(self, taken: list[T]) -> None:
        self._source.brought.extendleft(taken)
        pending = self._pending
        if taken and pending is not None:
            self._portal.abandon(pending)  # wakes the threads that wait for an item

    def _move(self, taken: list[T]) -> bool:
        try:
            taken.extend(map(deque.popleft, (self._source.brought,)))  # atomic with respect to signal handlers
        except IndexError as error:
            if error.__traceback__ and error.__traceback__.tb_next:  # a signal handler has raised it
                raise
        return bool(taken)

    def _fetch(self, timeout_s: float | None) -> bool:
        """Whether a call for more items has ended in time."""
        portal = self._portal
        call = self._pending or PortalCall(self._source.fetch)
        portal.check_may_wait()
        try:
            self._pending = call
            begin(portal, call)
            if timeout_s == 0 and not call.is_done:  # an item that has arrived must get the time to cross
                call_in(portal, _let_others_run)
            if not wait_unless_lost(call, timeout_s=timeout_s):
                self._source.guard = weakref.ref(self, partial(_abandon, portal.abandon, call))
                return False
        except BaseException:
            self._pending = None
            portal.abandon(call)
            raise
        self._source.guard = None
        if self._pending is call:  # another thread may have begun the next
            self._pending = None
        if call.error is not None and not call.is_abandoned:  # otherwise, another thread was interrupted
            raise call.error
        return True


async def _let_others_run() -> None:
    """Twice, because trio runs the tasks of a turn in random order."""
    await anyio.lowlevel.checkpoint()
    await anyio.lowlevel.checkpoint()


def _abandon(abandon: Callable[[PortalCall[None]], None], call: PortalCall[None], _pull: object) -> None:
    abandon(call)


class PullSeveral(Pull[T]):
    """For streams with many items, where a thread switch per item would dominate the cost."""

    def __init__(self, portal: Portal[Any], receive: Callable[[], Awaitable[Iterable[T]]]) -> None:
        async def bring(brought: deque[T]) -> None:
            brought.extend(await receive())

        self._begin(portal, bring)


class PullEvents(Pull[tuple[T, int]]):
    """For a watch. `receive` returns events, each with the revision to resume from after it; None is only progress.

    Each item is an event, and the revision to resume from before it.
    """

    _NOTHING = "no event"

    def __init__(
        self, portal: Portal[Any], receive: Callable[[], Awaitable[Iterable[tuple[T | None, int]]]], first_revision: int
    ) -> None:
        reached = [first_revision]  # a list, because `bring` must not refer to this object
        self._reached = reached

        async def bring(brought: deque[tuple[T, int]]) -> None:
            for event, after in await receive():
                if event is not None:
                    brought.append((event, reached[0]))
                reached[0] = after

        self._begin(portal, bring)

    @property
    def next_revision(self) -> int:
        """Threads have taken all events before it."""
        reached = self._reached[0]  # first: it passes an event only after that was brought
        try:
            return self._source.brought[0][1]
        except IndexError:
            return reached
