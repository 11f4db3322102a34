"""The locks, permits and leaderships that a client's threads and tasks are using, for which closing the client waits.

Releasing a lock while its block still runs would let a second holder in. So a closing client waits for the blocks, and
refuses new ones. A lock that is still in use after that is *kept*: its lease is neither renewed nor revoked.

Threads change this record without a lock, as in in_progress.py.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, Protocol

import anyio

from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.in_progress import POLL_S
from trimaran_client.life.tasks import task_identity

#: In a task that acquires something for a thread of the program: that thread.
CALLING_THREAD: Final[ContextVar[threading.Thread | None]] = ContextVar("CALLING_THREAD", default=None)


class Outlasted(BaseException):
    """Ends the task that has entered a block for a thread, when the client closes while that thread is in the block."""


class Holding(Protocol):
    """The part of a claim that a closing client needs."""

    async def release_for_closer(self) -> None: ...
    def keep(self) -> None: ...
    async def stop_renewing(self) -> None: ...


class Holders:
    """The holders of one `Life` (closing.py)."""

    def __init__(self) -> None:
        #: The thread or task that has acquired each.
        self._users: dict[Holding, object] = {}
        self.is_closed = False
        #: The calls of `wait_lost`, and those of `take` that wait for a job. An ordered set.
        self._waits: dict[anyio.CancelScope, None] = {}
        self._kept: set[Holding] = set()
        self._after_kept: Callable[[], None] | None = None
        #: The leases of kept locks that this client has granted, and would otherwise have revoked.
        self.kept_leases: set[int] = set()

    def add(self, holding: Holding) -> None:
        """Record it for the caller. A closing client raises ClientClosed, unless it is waiting for that caller anyway."""
        user = CALLING_THREAD.get() or task_identity()
        if self.is_closed:
            awaited = [other for each, other in self._users.copy().items() if each is not holding]
            if user not in awaited:
                raise ClientClosed
        self._users[holding] = user

    def add_for_this_thread(self, holding: Holding) -> None:
        """Like `add`, outside the client's event loop. The caller must check afterwards that the client is not closing."""
        self._users[holding] = threading.current_thread()

    def discard(self, holding: Holding) -> None:
        """Do not wait for it, because it is released, lost or orphaned."""
        self._users.pop(holding, None)

    @contextmanager
    def until_closing(self) -> Iterator[None]:
        """Interrupt the block with ClientClosed once the client waits for holders, who may be waiting in this block."""
        if self.is_closed and self._users:
            raise ClientClosed
        with anyio.CancelScope() as scope:
            self._waits[scope] = None
            try:
                yield
            finally:
                del self._waits[scope]
        if scope.cancelled_caught:
            raise ClientClosed

    async def drain(self, ends_at: float, closers: Collection[object]) -> None:
        """Wait until the blocks have ended, and keep the locks of those that have not.

        Neither the caller nor `closers` can end theirs. Others may join `closers` during the wait, as a signal handler does.
        """
        self.is_closed = True
        if not self._users or self._is_exiting(closers):
            return
        for scope in self._waits.copy():
            scope.cancel()
        with anyio.CancelScope(shield=True):
            while self._others(closers) and anyio.current_time() < ends_at:  # noqa: ASYNC110  # threads send no event
                await anyio.sleep(POLL_S)
            for holding in self._users.copy().keys() - self._others(closers):
                await holding.release_for_closer()
            kept = self._others(closers)
            for holding in kept:
                self._kept.add(holding)
                holding.keep()
            for holding in kept:  # only now, because several may share a lease
                await holding.stop_renewing()

    def _is_exiting(self, closers: Collection[object]) -> bool:
        """Whether the interpreter's exit closes a blocking client. Only daemon threads are left, and those end with it."""
        threads = [threading.main_thread(), *closers]
        is_running = any(isinstance(each, threading.Thread) and each.is_alive() for each in threads)
        return not is_running and all(isinstance(user, threading.Thread) for user in self._users.copy().values())

    def _others(self, closers: Collection[object]) -> list[Holding]:
        waiting = [*closers, task_identity()]
        return [holding for holding, user in self._users.copy().items() if user not in waiting]

    # -- after the close

    @property
    def has_kept(self) -> bool:
        return bool(self._kept)

    def after_kept(self, call: Callable[[], None]) -> None:
        """Have this called, in any thread and at least once, when the blocks of all kept locks have ended."""
        self._after_kept = call
        if not self._kept:
            call()

    def end(self, holding: Holding) -> None:
        """Its block has ended."""
        self.discard(holding)
        self._kept.discard(holding)
        if self._after_kept is not None and not self._kept:
            self._after_kept()
