"""Runs a client in its own thread, for programs that do not use trio: asyncio programs with a node, and plain threads.

A busy program therefore delays neither a node's heartbeats nor lease renewals. This is the program's handle; runner.py
has the thread, which must not refer to the handle.

anyio 4.16's BlockingPortal is slower: on an in-memory node, a Get takes 216 us instead of 142 and a Put 345 instead of
273 (CPU time on one core, median of 7 alternating rounds of 500 calls). Its `call` also hangs in a forked child, and
keeps running after Ctrl-C.
"""

from __future__ import annotations

import atexit
import weakref
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, Protocol, TypeVar

from trimaran_client.life.in_progress import in_progress
from trimaran_client.threads.monkeypatching import check_not_patched

# isort: split
# These import trio: after monkeypatching, which explains why that would fail.
from trimaran_client.process.forking import ForkedClient
from trimaran_client.threads.crossing import wait_any
from trimaran_client.threads.runner import RUNNING, Runner
from trimaran_client.threads.uwsgi_forks import prepare_uwsgi

C = TypeVar("C")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


__all__ = ["ForkedClient", "Portal", "Receiver", "Runner", "Source"]


class Portal(Generic[C]):
    """Runs a client in its own thread. Call `start`, then `begin` or `submit` calls from any thread, then `close`.

    `opening` returns the client; `name` is the thread's name. Without `close`, the client is closed when nothing refers
    to the portal any more, or when the program ends.
    """

    def __init__(self, opening: Callable[[], AbstractAsyncContextManager[C]], name: str) -> None:
        check_not_patched()
        prepare_uwsgi()
        self._runner: Runner[C] = Runner(opening, name)
        self._finalizer = weakref.finalize(self, self._runner.close_forgotten)
        self._finalizer.atexit = False
        self.begin = self._runner.begin
        self.defer, self.withdraw = self._runner.defer, self._runner.withdraw
        self.abandon = self._runner.abandon
        self.submit = self._runner.submit
        self.future_of = self._runner.future_of
        self.check_open = self._runner.check_open
        self.check_may_wait = self._runner.check_may_wait
        self.join = self._runner.join
        #: Done when the thread ends.
        self.closed, self.ended = self._runner.closed, self._runner.ended
        self.post = self._runner.post

    def start(self) -> Future[C]:
        """Start the thread. The future has the client, for use in that thread only, or the error if it did not open."""
        return self._runner.start()

    def open(self, timeout_s: float | None = None) -> C:
        """Start the thread, and wait for the client. After a timeout or an interruption, nothing is left open."""
        try:
            self._runner.start()
            wait_any((self._runner.opened,), timeout_s)
            if not self._runner.opened.is_done:
                raise TimeoutError(
                    f"not ready after {timeout_s:g} s: the cluster may have no quorum, or be unreachable"
                )
            return self._runner.opened.result()
        except BaseException:
            self.close_and_wait()
            raise

    def keep_open(self) -> None:
        """Keep the client open even if nothing refers to the portal, so that its background work continues."""
        self._finalizer.detach()

    def before_close(self, call: Callable[[], Awaitable[None]]) -> None:
        """Have this awaited first when the client closes, while calls still work."""
        self._runner.before_close = call

    def close_and_wait(self) -> None:
        """`close`, for a thread. `closed` then has the outcome, except in a forked child."""
        self._runner.close()
        if self.thread_id and not self.is_forked:
            wait_any((self.closed,))
            self.join()

    def close(self) -> Future[None]:
        """Close the client, or cancel its opening.

        The future is done when it has closed, and raises the error if it had failed before (NodeError). In a forked
        child there is nothing to close, and the future is done immediately.
        """
        return self._runner.close()

    @property
    def is_forked(self) -> bool:
        return self._runner.is_forked

    @property
    def thread_id(self) -> int | None:
        return self._runner.thread_id

    @property
    def is_own_thread(self) -> bool:
        return self._runner.is_own_thread

    @property
    def is_closing(self) -> bool:
        """Whether `close` was called. False if the client stopped because of an error."""
        return self._runner.is_closing

    @property
    def calls(self) -> int:
        """The number of running calls."""
        return self._runner.calls


#: The time limit at exit for revoking the clients' leases and closing the nodes' stores, after the work in progress.
_EXIT_S = 10.0


class _CloseAtExit:
    """Closes all clients after the last `atexit` function, since any of those may use one.

    They run in reverse order of registration, which we do not control. But `atexit` releases its functions only after
    it has called them all, while daemon threads still run. So the work is done in `__del__`.
    """

    _exiting = False

    def __call__(self) -> None:
        self._exiting = True

    def __del__(self) -> None:
        if self._exiting:
            for runner in list(RUNNING):
                try:
                    runner.close_forgotten()
                finally:  # the warning may be an error
                    if not runner.is_forked:
                        limit_s = max((work.limit_s for work in in_progress().all()), default=0)
                        runner.close()
                        wait_any((runner.closed,), _EXIT_S + max(limit_s - in_progress().waited_s, 0))
                        # The close may extend the delay while this waits.
                        while not runner.closed.is_done and (delay_s := in_progress().delay_s):
                            wait_any((runner.closed,), delay_s)


atexit.register(_CloseAtExit())


class Source(Protocol[T_co]):
    """The source of a Receiver: a stream of batches or responses."""

    async def receive(self) -> T_co: ...

    async def close(self) -> None: ...


class Receiver(Generic[T]):
    """Receives from a stream in the client's thread.

    A wait can be interrupted and continued without losing anything.
    """

    def __init__(self, portal: Portal[Any], stream: Source[T]) -> None:
        self._portal = portal
        self._stream = stream
        self._next: Future[T] | None = None

    def next(self) -> Future[T]:
        """The future of the next item. The same future is returned until `taken` is called."""
        if self._next is None:
            self._next = self._portal.submit(self._stream.receive)
        return self._next

    def taken(self) -> None:
        self._next = None

    def close(self) -> Future[None]:
        if self._next is not None:
            self._next.cancel()
        return self._portal.submit(self._stream.close)
