"""The thread of a portal, and the calls that run in it. Knows neither nodes nor endpoints.

A call is new, running or done, and its caller may abandon it in any of these states (crossing.py).

Invariants: every call ends, at the latest when the client closes. In a forked child, where the thread does not exist,
calls fail immediately.
"""

from __future__ import annotations

import itertools
import os
import threading
import warnings
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final, Generic, TypeVar

import trio

from trimaran.clock import monotonic
from trimaran.platforms import register_at_fork
from trimaran.threads import CURRENT_THREAD
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.detached import Abandoned
from trimaran_client.life.lifetime import NotOpen
from trimaran_client.life.timeouts import CLEAN_UP_S
from trimaran_client.process.forking import ForkedClient
from trimaran_client.process.log_relay import LOG, LogRelay
from trimaran_client.threads.crossing import Inbox, Outcome, PortalCall
from trimaran_support.trio_thread import run_trio

C = TypeVar("C")
T = TypeVar("T")

#: The runners in this process, which are closed at exit.
RUNNING: Final[set[Runner[Any]]] = set()


class _RealClock(trio.abc.Clock):
    """Unlike trio's default clock, it keeps running while a test freezes the time."""

    current_time = staticmethod(monotonic)

    def start_clock(self) -> None:
        pass

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - monotonic()


class Runner(Generic[C]):
    """Runs a client's thread. The public methods are for other threads. Only those that return a Future take a lock.

    Attributes:
        opened: has the client, for use in this thread only, or the error if it did not open.
        closed: done when the thread ends; has the error if the client failed after it had opened.
        ended: the same as a Future.
    """

    def __init__(self, opening: Callable[[], AbstractAsyncContextManager[C]], name: str) -> None:
        self._open = opening
        self._thread = threading.Thread(target=self._run, name=f"trimaran-{name}", daemon=True)
        self._process_id = os.getpid()
        #: Set by the thread itself. Every call reads it, and `Thread.ident` would cost another function call.
        self._own_id: int | None = None
        self.opened: Outcome[C] = Outcome()
        self.closed: Outcome[None] = Outcome()
        self._ready, self.ended = _running_future(self.opened), _running_future(self.closed)
        self._opening = trio.CancelScope()
        self._inbox = Inbox()
        #: Runs a function in the client's thread soon; never if the thread has ended.
        self.post = self._inbox.put
        self._pending: set[PortalCall[Any]] = set()
        self.withdraw = self._pending.discard
        #: The end of each abandoned call and its undo, with the thread that has abandoned it.
        self._settling: dict[trio.Event, int] = {}
        self._nursery: trio.Nursery | None = None
        self._stop = trio.Event()
        self._joins = itertools.count()
        self.is_closing = False
        #: Awaited first when it closes, while calls still work.
        self.before_close: Callable[[], Awaitable[None]] | None = None

    def start(self) -> Future[C]:
        self._thread.start()
        return self._ready

    def join(self) -> None:
        """Wait for the thread, once it has `closed`. Only the first caller does: `Thread.join` is not reentrant."""
        if not self.is_forked and not next(self._joins) and self._thread.is_alive():
            self._thread.join()

    @property
    def thread_id(self) -> int | None:
        return self._thread.ident

    def close_forgotten(self) -> None:
        """Close a client that was not closed and is no longer referenced. Does not wait."""
        if self in RUNNING and not self.is_closing and not self.is_forked:
            warnings.warn(
                "a trimaran client was not closed: use `with`, or call close()", ResourceWarning, stacklevel=2
            )
            self.close()

    @property
    def calls(self) -> int:
        return len(self._pending) + len(self._settling)

    def close(self) -> Future[None]:
        self.is_closing = True
        if self.is_forked:
            done: Future[None] = Future()
            done.set_result(None)
            return done
        self.post(self._shut_down)
        return self.ended

    @property
    def is_forked(self) -> bool:
        return os.getpid() != self._process_id

    def begin(self, call: PortalCall[Any]) -> None:
        """Start the call, unless it has started. Raises ForkedClient."""
        if self.is_forked:
            self.check_open()
        if self.closed.is_done:
            call.fail(_refusal())
            return
        self._pending.add(call)
        self.post(partial(self._start, call, threading.get_ident()))
        if self.closed.is_done:  # it has just ended, so its thread may not have seen the call
            self._pending.discard(call)
            call.fail(ClientClosed())

    def defer(self, call: PortalCall[Any]) -> None:
        """Register a clean-up, which starts if it is begun or abandoned, or if the client closes before `withdraw`."""
        self.check_open()
        call.is_clean_up = True
        self._pending.add(call)

    def abandon(self, call: PortalCall[Any]) -> None:
        """Give up a call whose result is unwanted or could not be returned. Can be repeated, and precede `begin`."""
        if call.error is None and not self.is_forked:
            self.post(partial(self._abandon, call, threading.get_ident()))

    def submit(self, call: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any) -> Future[T]:
        """`begin` an async function for an asyncio program. Cancelling the future abandons it."""
        return self.future_of(PortalCall(partial(call, *args, **kwargs)))

    def future_of(self, call: PortalCall[T]) -> Future[T]:
        future: Future[T] = Future()
        call.on_done(partial(_resolve, future, call))
        future.add_done_callback(lambda done: self.abandon(call) if done.cancelled() else None)
        self.begin(call)
        return future

    def check_open(self) -> None:
        """Raises ForkedClient, or ClientClosed for a call that was not started."""
        if self.is_forked:
            raise _refusal() if self.is_closing else ForkedClient
        if self.closed.is_done:
            raise _refusal()

    @property
    def is_own_thread(self) -> bool:
        """Whether the caller is the client's thread, or a storage thread of its node."""
        thread = CURRENT_THREAD.needed_by or threading.get_ident()
        return thread == self._own_id and not self.is_forked and not self.closed.is_done

    def check_may_wait(self) -> None:
        """Raises RuntimeError in the client's own thread, which would wait for itself forever."""
        if self.is_own_thread:
            raise RuntimeError(
                "a blocking call cannot be made from the client's own thread, as in a plugin, a `log=` logger or a "
                "finalizer that the garbage collector runs there"
            )

    # -- in the client's thread

    def _run(self) -> None:
        self._own_id = threading.get_ident()
        RUNNING.add(self)
        try:
            with LogRelay(f"{self._thread.name}-logging"):
                run_trio(self._main, _RealClock())
        except BaseException as error:
            self._finish(error)
        else:
            self._finish(None)

    async def _main(self) -> None:
        if self.is_closing:
            return
        trio.lowlevel.spawn_system_task(self._inbox.serve)
        with self._opening:
            async with self._open() as client, trio.open_nursery() as self._nursery:
                self.opened.succeed(client)
                await self._stop.wait()
                if self.before_close is not None:
                    await self.before_close()
                self._nursery.cancel_scope.cancel()
                for call in self._pending.copy():
                    if call.is_clean_up:
                        self._start(call, 0)

    def _shut_down(self) -> None:
        """Stop an open client cleanly. Cancel one that is still opening, because it may wait forever."""
        self._stop.set()
        if not self.opened.is_done:
            self._opening.cancel()

    def _finish(self, error: BaseException | None) -> None:
        RUNNING.discard(self)
        if error is None or not self.opened.is_done:
            self.closed.succeed(None)
        else:
            self.closed.fail(error)
        self.opened.fail(error or ClientClosed())
        for call in self._pending.copy():
            self._pending.discard(call)
            call.fail(ClientClosed())

    def _start(self, call: PortalCall[Any], thread: int) -> None:
        if call.is_done:
            self._pending.discard(call)
        elif not call.has_started:
            call.has_started = True
            earlier = [ended for ended, other in self._settling.items() if call.is_ordered and other == thread]
            if not call.context.run(self._start_task, self._call, call, earlier):
                self._pending.discard(call)
                call.fail(ClientClosed())

    def _start_task(self, task: Callable[..., Awaitable[None]], *args: object) -> bool:
        assert self._nursery is not None
        try:
            self._nursery.start_soon(task, *args)
        except RuntimeError:  # the nursery has closed: the client is closing
            return False
        return True

    async def _call(self, call: PortalCall[Any], earlier: list[trio.Event]) -> None:
        end: Callable[[], None] | None = None
        try:
            if earlier:
                with trio.move_on_after(CLEAN_UP_S, shield=True):
                    for ended in earlier:
                        await ended.wait()
            with call.scope:
                end = partial(call.succeed, await call.function())
        except NotOpen as error:  # closing the client has exited the object's block
            end = partial(call.fail, ClientClosed() if self._stop.is_set() else error)
        except Exception as error:  # raised in the caller's thread
            end = partial(call.fail, error)
        except BaseException:  # the client is closing
            end = partial(call.fail, ClientClosed())
            raise
        finally:
            self._pending.discard(call)
            if end is None:
                call.fail(Abandoned())
            else:
                end()

    def _abandon(self, call: PortalCall[Any], thread: int) -> None:
        if call.is_abandoned:
            return
        call.is_abandoned = True
        call.scope.cancel()
        if call.is_clean_up:
            self._start(call, thread)
        if not call.has_started:
            self._pending.discard(call)
            call.fail(Abandoned())
        elif not call.is_done or call.undo is not None:
            ended = trio.Event()
            if self._start_task(self._settle, call, ended):
                self._settling[ended] = thread

    async def _settle(self, call: PortalCall[Any], ended: trio.Event) -> None:
        done = trio.Event()
        call.on_done(done.set)
        try:
            with trio.CancelScope(shield=True):  # closing must not skip the undo
                await done.wait()
            if call.error is None and call.undo is not None:
                with trio.CancelScope() as scope:
                    scope.cancel()
                    await call.undo(call.value)
        except Exception as error:
            LOG.warning("an interrupted call could not be undone: %r", error)
        finally:
            del self._settling[ended]
            ended.set()


def _disown_all() -> None:
    """Mark all clients as another process's. Comparing IDs is not enough: a descendant may reuse the opener's ID."""
    for runner in RUNNING:
        runner._process_id = 0


register_at_fork(after_in_child=_disown_all)


def _refusal() -> ClientClosed:
    refusal = ClientClosed()
    refusal.retry_safe = True
    return refusal


def _running_future(outcome: Outcome[T]) -> Future[T]:
    """Return a future of `outcome` that cannot be cancelled."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()
    outcome.on_done(partial(_resolve, future, outcome))
    return future


def _resolve(future: Future[T], outcome: Outcome[T]) -> None:
    if future.running() or (not future.done() and future.set_running_or_notify_cancel()):
        if outcome.error is None:
            future.set_result(outcome.value)
        else:
            future.set_exception(outcome.error)
