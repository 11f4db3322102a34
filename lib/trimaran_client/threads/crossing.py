"""What crosses between a program's threads and a client's own thread: calls, their outcomes, and wake-ups.

The main thread can run a signal handler between any two bytecodes. The handler may raise, or call the client and wait.
So nothing here holds a lock, and every step may be skipped or repeated. `concurrent.futures.Future` and trio's
`run_sync_soon` both take locks, which a handler would then wait for, or leave locked.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Generic, TypeVar

import trio

from trimaran.platforms import AF_UNIX, acquire_interruptibly
from trimaran_client.process.system import NO_SIGNAL
from trimaran_client.threads.mailbox import Mailbox

T = TypeVar("T")


class Outcome(Generic[T]):
    """A result or an error, which one thread sets and any number of others wait for. Only the first one is kept."""

    __slots__ = ("_callbacks", "error", "is_done", "value")

    value: T

    def __init__(self) -> None:
        self.is_done = False
        self.error: BaseException | None = None
        self._callbacks: list[Callable[[], object]] = []

    def succeed(self, value: T) -> None:
        if not self.is_done:
            self.value = value
            self._end()

    def fail(self, error: BaseException) -> None:
        if not self.is_done:
            self.error = error
            self._end()

    def result(self) -> T:
        """Only when it `is_done`."""
        if self.error is not None:
            raise self.error
        return self.value

    def on_done(self, callback: Callable[[], object]) -> None:
        """The callback may be called twice, and in either thread."""
        self._callbacks.append(callback)
        if self.is_done:
            callback()

    def forget(self, callback: Callable[[], object]) -> None:
        with suppress(ValueError):  # it has ended in the meantime
            self._callbacks.remove(callback)

    def _end(self) -> None:
        self.is_done = True
        callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks.copy():
            callback()


def wait_any(outcomes: Iterable[Outcome[T]], timeout_s: float | None = None) -> None:
    """Block until one of them is done, or the time has passed. Signal handlers run meanwhile."""
    asleep = threading.Lock()
    asleep.acquire()
    wake = partial(_release, asleep)
    try:
        for outcome in outcomes:
            outcome.on_done(wake)
        acquire_interruptibly(
            asleep, timeout=-1 if timeout_s is None else min(max(timeout_s, 0), threading.TIMEOUT_MAX)
        )
    finally:
        for outcome in outcomes:
            if not outcome.is_done:
                outcome.forget(wake)


def _release(lock: threading.Lock) -> None:
    try:  # `suppress` would double the cost
        lock.release()
    except RuntimeError:
        pass  # another outcome has woken the thread


class PortalCall(Outcome[T]):
    """An async function for the client's thread, where it runs in a copy of the caller's context.

    If the caller abandons it, it is cancelled, and `undo` gets its result if it completes anyway. `undo` is
    cancelled from the start, so it must be a clean-up (../life/detached.py). One that `is_clean_up` itself is started in any case.
    One that `is_ordered` starts only after the calls that its thread has abandoned were cancelled or undone.
    """

    __slots__ = ("context", "function", "has_started", "is_abandoned", "is_clean_up", "is_ordered", "scope", "undo")

    def __init__(
        self,
        function: Callable[[], Awaitable[T]],
        undo: Callable[[T], Awaitable[object]] | None = None,
        *,
        is_clean_up: bool = False,
        is_ordered: bool = False,
    ) -> None:
        super().__init__()
        self.function = function
        self.undo = undo
        self.is_clean_up = is_clean_up
        self.is_ordered = is_ordered
        self.context = copy_context()
        # The remaining attributes belong to the client's thread.
        self.scope = trio.CancelScope()
        self.has_started = self.is_abandoned = False


class _Bell(socket.socket):
    """The sending end of a socket pair. It closes with its last reference, so that no thread sends into a reused descriptor."""

    def __del__(self) -> None:
        self.close()


class Inbox:
    """Functions for a trio thread. They run in order while `serve` does, and are dropped afterwards."""

    def __init__(self) -> None:
        self._mailbox: Mailbox[Callable[[], object]] = Mailbox(self._ring, _run_all)
        self._bell: _Bell | None = None
        self._is_closed = False

    def put(self, function: Callable[[], object]) -> None:
        if not self._is_closed:
            self._mailbox.put(function)

    async def serve(self) -> None:
        """Runs until it is cancelled."""
        receiver, sender = socket.socketpair()
        bell = _Bell(fileno=sender.detach())
        bell.setblocking(False)
        if bell.family != AF_UNIX:  # a pair on Windows uses TCP, which would delay single bytes
            bell.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._bell = bell
        try:
            while True:
                self._mailbox.empty()
                await trio.lowlevel.wait_readable(receiver)
                receiver.recv(4096)
        finally:
            self._is_closed, self._bell = True, None
            trio.lowlevel.notify_closing(receiver)
            receiver.close()

    def _ring(self, _empty: object) -> None:
        if (bell := self._bell) is not None:
            try:  # as in `_release`
                bell.send(b"\0", NO_SIGNAL)
            except (BlockingIOError, ConnectionError):
                pass  # it has rung often enough, or the thread is ending


def _run_all(functions: list[Callable[[], object]]) -> None:
    for function in functions:
        function()
