"""Runs a client in its own thread, for programs that do not use trio: asyncio programs with a node, and plain threads.

Owns the thread and its trio loop, and passes calls and results between threads, so a busy program delays neither a
node's heartbeats nor lease renewals. Knows neither nodes nor endpoints: it is given a function that opens the client.

Invariants: every future is resolved, at the latest when the client closes. Cancelling a future cancels its call. In a
forked child, where the thread does not exist, calls fail immediately.

anyio 4.16's BlockingPortal is slower: on an in-memory node, a Get takes 216 us instead of 142 and a Put 345 instead of
273 (CPU time on one core, median of 7 alternating rounds of 500 calls). Its `call` also hangs in a forked child, and
keeps running after Ctrl-C.
"""

from __future__ import annotations

import atexit
import os
import threading
import warnings
import weakref
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager
from contextvars import copy_context
from functools import partial
from typing import Any, Generic, Protocol, TypeVar

from trimaran_client.closed import ClientClosed
from trimaran_client.lifetime import NotOpen
from trimaran_client.log_relay import LogRelay
from trimaran_client.monkeypatching import check_not_patched

# isort: split
import trio  # after monkeypatching, which explains why this import would fail

C = TypeVar("C")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class ForkedClient(RuntimeError):
    """The process was forked after the client was opened. The client's thread exists only in the parent."""

    def __init__(self) -> None:
        super().__init__("the client belongs to the parent process: open a new one after the fork")

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), ()


class Portal(Generic[C]):
    """Call `start`, then `submit` from any thread, then `close`.

    `opening` returns the client; `name` is the thread's name. Without `close`, the client is closed when nothing refers
    to the portal any more, or when the program ends.
    """

    def __init__(self, opening: Callable[[], AbstractAsyncContextManager[C]], name: str) -> None:
        check_not_patched()
        self._runner: Runner[C] = Runner(opening, name)
        weakref.finalize(self, self._runner.abandon).atexit = False
        self.submit = self._runner.submit
        self.check_open = self._runner.check_open
        self.check_may_wait = self._runner.check_may_wait
        self.join = self._runner.join
        #: Done when the thread ends.
        self.ended = self._runner.ended
        self.post = self._runner.post

    def start(self) -> Future[C]:
        """Start the thread. The future has the client, for use in that thread only, or the error if it did not open."""
        return self._runner.start()

    def open(self, timeout_s: float | None = None) -> C:
        """Start the thread, and wait for the client. After a timeout or an interruption, nothing is left open."""
        try:
            ready = self._runner.start()
            if not wait((ready,), timeout_s).done:
                raise TimeoutError(
                    f"not ready after {timeout_s:g} s: the cluster may have no quorum, or be unreachable"
                )
            return ready.result()
        except BaseException:
            self._runner.close()
            self.join()
            raise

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
    def is_closing(self) -> bool:
        """Whether `close` was called. False if the client stopped because of an error."""
        return self._runner.is_closing

    @property
    def calls(self) -> int:
        """The number of running calls."""
        return self._runner.calls


#: The portals in this process, which are closed at exit.
_running: set[Runner[Any]] = set()
#: The time limit at exit for revoking the clients' leases and closing the nodes' stores.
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
            for runner in list(_running):
                try:
                    runner.abandon()
                finally:  # the warning may be an error
                    wait((runner.close(),), _EXIT_S)


atexit.register(_CloseAtExit())


class Runner(Generic[C]):
    """The thread of a portal."""

    def __init__(self, opening: Callable[[], AbstractAsyncContextManager[C]], name: str) -> None:
        self._open = opening
        self._thread = threading.Thread(target=self._run, name=f"trimaran-{name}", daemon=True)
        self._process_id = os.getpid()
        self._ready: Future[C] = Future()
        self.ended: Future[None] = Future()
        self._ready.set_running_or_notify_cancel()  # only `close` cancels the opening
        self.ended.set_running_or_notify_cancel()
        self._opening = trio.CancelScope()
        self._lock = threading.Lock()
        self._pending: set[Future[Any]] = set()
        self._token: trio.lowlevel.TrioToken | None = None
        self._nursery: trio.Nursery | None = None
        self._stop = trio.Event()
        self.is_closing = False

    def start(self) -> Future[C]:
        self._thread.start()
        return self._ready

    def join(self) -> None:
        """Wait for the thread to end, after `close`."""
        if not self.is_forked and self._thread.is_alive():
            self._thread.join()

    def abandon(self) -> None:
        """Close a client that was not closed and is no longer referenced. Thread-safe; does not wait."""
        if self in _running and not self.is_closing and not self.is_forked:
            warnings.warn(
                "a trimaran client was not closed: use `with`, or call close()", ResourceWarning, stacklevel=2
            )
            self.close()

    @property
    def calls(self) -> int:
        return len(self._pending)

    def close(self) -> Future[None]:
        if self.is_forked:
            done: Future[None] = Future()
            done.set_result(None)
            return done
        self.is_closing = True
        self.post(self._shut_down)
        return self.ended

    @property
    def is_forked(self) -> bool:
        return os.getpid() != self._process_id

    def submit(self, call: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> Future[T]:
        """Run an async function in the client's thread, in a copy of the caller's context. Raises ForkedClient."""
        future: Future[T] = Future()
        try:
            self.check_open()  # before the lock is taken: a thread of the parent may have held it
            with self._lock:
                self.check_open()
                self._pending.add(future)
        except ClientClosed as refusal:
            future.set_exception(refusal)
            return future
        scope = trio.CancelScope()
        future.add_done_callback(partial(self._resolved, scope))
        self.post(partial(copy_context().run, self._start, partial(call, *args, **kwargs), scope, future))
        return future

    def check_open(self) -> None:
        """Raises ForkedClient, or ClientClosed for a call that was not started."""
        if self.is_forked:
            raise ForkedClient
        if self.ended.done():
            refusal = ClientClosed()
            refusal.retry_safe = True
            raise refusal

    def check_may_wait(self) -> None:
        """Raises RuntimeError in the client's own thread, which would wait for itself forever."""
        if threading.get_ident() == self._thread.ident and not self.is_forked and not self.ended.done():
            raise RuntimeError(
                "a blocking call cannot be made from the client's own thread, as in a plugin or a `log=` logger"
            )

    def _resolved(self, scope: trio.CancelScope, future: Future[Any]) -> None:
        with self._lock:
            self._pending.discard(future)
        if future.cancelled():
            self.post(scope.cancel)

    def post(self, function: Callable[[], object]) -> None:
        """Run a function in the client's thread soon; never if the thread has ended. Takes none of our locks."""
        if self._token is not None:
            try:
                self._token.run_sync_soon(function)
            except trio.RunFinishedError:
                return  # `_finish` resolves the remaining futures

    # -- in the client's thread

    def _run(self) -> None:
        _running.add(self)
        try:
            with LogRelay(f"{self._thread.name}-logging"):
                trio.run(self._main)
        except BaseException as error:
            self._finish(error)
        else:
            self._finish(None)

    async def _main(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        if self.is_closing:  # `close` was called before the token existed
            return
        with self._opening:
            async with self._open() as client, trio.open_nursery() as self._nursery:
                self._ready.set_result(client)
                await self._stop.wait()
                self._nursery.cancel_scope.cancel()

    def _shut_down(self) -> None:
        """An open client stops in order. One that is still opening may wait forever, so it is cancelled."""
        self._stop.set()
        if not self._ready.done():
            self._opening.cancel()

    def _finish(self, error: BaseException | None) -> None:
        _running.discard(self)
        with self._lock:
            if error is None or not self._ready.done():
                self.ended.set_result(None)
            else:
                self.ended.set_exception(error)
            left, self._pending = list(self._pending), set()
        if not self._ready.done():
            self._ready.set_exception(error or ClientClosed())
        for future in left:
            fail(future, ClientClosed())

    def _start(self, call: Callable[[], Awaitable[Any]], scope: trio.CancelScope, future: Future[Any]) -> None:
        assert self._nursery is not None
        try:
            self._nursery.start_soon(self._call, call, scope, future)
        except RuntimeError:  # the nursery has closed: the client is closing
            fail(future, ClientClosed())

    async def _call(self, call: Callable[[], Awaitable[Any]], scope: trio.CancelScope, future: Future[Any]) -> None:
        try:
            with scope:
                result = await call()
                succeed(future, result)
        except NotOpen as error:  # closing the client has exited the object's block
            fail(future, ClientClosed() if self._stop.is_set() else error)
        except Exception as error:  # raised in the caller's thread
            fail(future, error)
        except BaseException:  # the client is closing
            fail(future, ClientClosed())
            raise


def succeed(future: Future[Any], result: Any) -> None:
    if not future.done() and future.set_running_or_notify_cancel():
        future.set_result(result)


def fail(future: Future[Any], error: Exception) -> None:
    if not future.done() and future.set_running_or_notify_cancel():
        future.set_exception(error)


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
