"""What happens to an interrupted call: its caller returns on time, and its effect is undone or handed over.

A request that must not be forgotten runs in a task of the client, for which the caller only waits. There are two kinds:

    detached    creates or takes something. If its caller has left, it sends nothing more, but waits for the response to
                what it has sent, and passes the result to its `undo`.
    clean_up    releases something. It is sent even if its caller is already cancelled, and continues without it.

Threads, and the asyncio programs of an embedded node, reach this code through ../threads/runner.py, which turns any interruption of
their waits into a cancellation. A thread can also miss the result of a call that has returned: see `undo_if_missed`.

Invariants: a caller stays until its deadline at most, and no longer than GRACE_S after it is cancelled. Closing a client
waits for these tasks for CLEAN_UP_S, and then cancels them.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar, copy_context
from math import inf
from typing import Final, Generic, Protocol, TypeVar

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, Canceled
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.closing import Awaited, HasLives, life_of
from trimaran_client.life.tasks import spawn
from trimaran_client.life.timeouts import (
    CLEAN_UP_S,
    GRACE_S,
    TIMEOUT_S,
    TIMER_SLACK_S,
    HasTimeout,
    ending_at,
    limit_s,
    no_response,
)
from trimaran_client.process.log_relay import LOG

T = TypeVar("T")


class Abandoned(Canceled):
    text = "the request was not sent, because its caller has left"
    retry_safe = True


class Missed(BaseException):
    """Ends a block that was entered for a thread, which was interrupted before its body could begin."""


class Detachment:
    """What the requests of a detached task know about it."""

    is_abandoned = False

    def check(self) -> None:
        """Raise Abandoned if the caller has left. Call this before a request is sent."""
        if self.is_abandoned:
            raise Abandoned

    @staticmethod
    def patience_s(timeout_s: float) -> float:
        """How long to wait for a response. It is still needed after the caller's timeout."""
        return max(timeout_s, TIMEOUT_S)


#: None in an ordinary task.
DETACHMENT: Final[ContextVar[Detachment | None]] = ContextVar("DETACHMENT", default=None)
#: In a call for a thread: the clean-ups for its result.
IF_MISSED: Final[ContextVar[list[Callable[[], Awaitable[object]]] | None]] = ContextVar("IF_MISSED", default=None)
#: When this task's latest grace period ends, and when it last waited in it, by its loop's clock.
_GRACE: Final = ContextVar("GRACE", default=(-inf, -inf))


def undo_if_missed(undo: Callable[[], Awaitable[object]]) -> None:
    """Register `undo` before returning what was acquired. It runs in a cancelled scope, so it must use `clean_up`."""
    if (clean_ups := IF_MISSED.get()) is not None:
        clean_ups.append(undo)


def check_not_abandoned() -> None:
    """Raises Abandoned if this task's caller has left."""
    if detachment := DETACHMENT.get():
        detachment.check()


@contextmanager
def cleaning_up() -> Iterator[None]:
    """Let a detached task send this block's requests even if its caller has left, or its deadline has passed."""
    token = DETACHMENT.set(Detachment())
    try:
        with ending_at(inf):
            yield
    finally:
        DETACHMENT.reset(token)


class Owner(HasTimeout, HasLives, Protocol):
    """The part of a Backend that this module needs."""


class _Task(Awaited, Detachment, Generic[T]):
    """A detached call. Its states, in order: running, `responded`, taken or abandoned by its caller, `ended` after any undo."""

    _result: T

    def __init__(
        self,
        backend: Owner,
        call: Callable[[], Awaitable[T]],
        undo: Callable[[T], Awaitable[object]] | None = None,
        subject: Hashable = None,
        *,
        is_clean_up: bool = False,
    ) -> None:
        self._life = life_of(backend)
        super().__init__(self._life)
        self.responded = anyio.Event()
        self._subject = subject
        self._earlier = list(self._life.by_subject.get(self._subject, ()))
        self._is_clean_up = is_clean_up
        self._call = call
        self._undo = undo
        self._decided = anyio.Event()
        #: Stays if the task is cancelled.
        self._error: Exception | None = ClientClosed()
        spawn(self._run, copy_context(), lambda: self.stop_at(anyio.current_time() + CLEAN_UP_S))
        self._life.tasks[self] = None
        if subject:
            self._life.by_subject.setdefault(self._subject, []).append(self)

    def take(self) -> T:
        self._decided.set()
        if self._error is not None:
            raise self._error
        return self._result

    def abandon(self) -> None:
        self.is_abandoned = True
        self._decided.set()

    async def wait_shielded(self, timeout_s: float, *, is_interrupted: bool = False) -> bool:
        """Wait for the response, and return whether it came in time.

        A cancelled scope shortens the wait to the grace period, and is not raised.
        If the wait fails or asyncio cancels the task, the call is abandoned.
        """
        ends_at = anyio.current_time() + (timeout_s + TIMER_SLACK_S if timeout_s else 0)
        try:
            if is_interrupted or _is_cancelled():
                await self._wait_briefly(self.responded, timeout_s)
            else:
                while not (self.responded.is_set() or _is_cancelled()) and (now := anyio.current_time()) < ends_at:
                    with anyio.CancelScope(deadline=min(now + GRACE_S, ends_at), shield=True):
                        await self.responded.wait()
                    if _is_cancelled():
                        _note_grace(now)
        except BaseException as error:
            self.abandon()
            if isinstance(error, asyncio.CancelledError):
                await self._wait_briefly(self.ended, ends_at - anyio.current_time())
            raise
        if not self.responded.is_set():
            self.abandon()
            self._life.overdue.add(self)
        return self.responded.is_set()

    async def _wait_briefly(self, event: anyio.Event, timeout_s: float) -> None:
        if not self._life.overdue:
            now = anyio.current_time()
            with anyio.CancelScope(deadline=min(_grace_end(now), now + limit_s(timeout_s)), shield=True):
                try:
                    await event.wait()
                finally:  # asyncio may cancel the task again
                    _note_grace(now)
        if not event.is_set():
            self._life.overdue.add(self)

    async def _run(self) -> None:
        DETACHMENT.set(self)
        IF_MISSED.set(None)
        with closing(self), self.scope:
            try:
                self._result, self._error = await self._make_call(), None
            except Exception as error:  # for the caller
                self._error = error
            self.responded.set()
            await self._decided.wait()
            if self.is_abandoned:
                await self._finish_abandoned()

    async def _make_call(self) -> T:
        earlier, self._earlier = self._earlier, []
        if self._is_clean_up:
            with cleaning_up():
                return await self._call()
        for task in earlier:
            await task.ended.wait()
        return await self._call()

    async def _finish_abandoned(self) -> None:
        try:
            result = self.take()
            if self._undo is not None:
                with cleaning_up():
                    await self._undo(result)
        except Exception as error:
            level = logging.INFO if isinstance(error, ApiError) else logging.ERROR
            LOG.log(level, "a call has failed after its caller had left: %r", error)

    def close(self) -> None:
        del self._life.tasks[self]
        self._life.overdue.discard(self)
        if self._subject:
            self._life.by_subject[self._subject].remove(self)
            if not self._life.by_subject[self._subject]:
                del self._life.by_subject[self._subject]
        self.responded.set()
        self.ended.set()
        if self.scope.cancelled_caught:
            LOG.warning("the client closes with an unfinished clean-up")


def _grace_end(began: float) -> float:
    """The end of the grace period for a wait that began then. Consecutive waits, such as those of nested blocks, share one."""
    ends_at, waited_at = _GRACE.get()
    return ends_at if began <= waited_at + TIMER_SLACK_S else began + GRACE_S


def _note_grace(began: float) -> None:
    _GRACE.set((_grace_end(began), anyio.current_time()))


def _is_cancelled() -> bool:
    return anyio.current_effective_deadline() == -inf


def _is_unwinding() -> bool:
    """Whether this task is handling a cancellation by asyncio, which is raised only once."""
    task = asyncio._get_running_loop() and asyncio.current_task()
    return bool(task and task.cancelling()) and isinstance(sys.exception(), asyncio.CancelledError)


@contextmanager
def delaying_close(backend: Owner) -> Iterator[None]:
    """Have a closing client wait for the block as for a detached task, so that the block can still start a clean-up.

    Raises ClientClosed if the close stops waiting and cancels the block.
    """
    life = life_of(backend)
    block = Awaited(life)
    life.tasks[block] = None
    try:
        with block.scope:
            yield
    finally:
        del life.tasks[block]
        block.ended.set()
    if block.scope.cancelled_caught:
        raise ClientClosed


async def detached(
    backend: Owner,
    call: Callable[[], Awaitable[T]],
    undo: Callable[[T], Awaitable[object]] | None = None,
    *,
    hand_over: bool = False,
    subject: Hashable = None,
) -> T:
    """Start `call`, even if already cancelled, and wait for it. `undo` gets a result that the caller has missed.

    With `hand_over`, a cancelled caller stays for the grace period, and gets a result that arrives in it. That is for
    effects that other clients would notice until they are undone. It starts after the client's earlier tasks with the
    same `subject`, which is for requests that have no condition to protect them from those.
    """
    _GRACE.set((-inf, -inf))
    task = _Task(backend, call, undo, subject)
    if not hand_over:
        try:
            await task.responded.wait()
        except BaseException:
            task.abandon()
            raise
    elif not await task.wait_shielded(limit_s(None)):
        await anyio.lowlevel.checkpoint_if_cancelled()
        raise no_response(backend, "no response in time; if the request is applied, it will be undone")
    return task.take()


async def clean_up(
    backend: Owner,
    what: str,
    call: Callable[[], Awaitable[T]],
    *,
    error: BaseException | None = None,
    timeout_s: float = CLEAN_UP_S,
    subject: Hashable = None,
) -> T | None:
    """Start `call`, and wait for it. Raises its error, or CallTimeout. `what` names it: "revoking lease 7".

    A cancelled scope is not raised, so that further clean-ups follow. The result is then None if it is not known yet.
    `error` is the exception that the caller is handling: it counts as an interruption, and a failure becomes its note.
    Later `detached` calls with the same `subject` wait for it.
    """
    timeout_s = limit_s(min(timeout_s, backend.call_timeout_s or inf))
    task = _Task(backend, call, subject=subject, is_clean_up=True)
    is_interrupted = error is not None or _is_unwinding()
    try:
        if await task.wait_shielded(timeout_s, is_interrupted=is_interrupted):
            return task.take()
        if error is not None:
            error.add_note(f"{what} continues in the background")
        if is_interrupted or _is_cancelled():
            return None
        raise no_response(backend, f"{what} got no response within {timeout_s:.2g} s, and continues in the background")
    except ApiError as failed:
        if error is None:
            raise
        error.add_note(f"{what} has failed: {failed!r}")
        return None


async def try_in_place(call: Callable[[], Awaitable[object]]) -> None:
    """Make the first attempt of a clean-up without a task. If it fails or is slow, the caller continues with `clean_up`."""
    if not (_is_cancelled() or _is_unwinding()):
        began = anyio.current_time()
        with anyio.CancelScope(deadline=began + limit_s(GRACE_S), shield=True), suppress(ApiError):
            await call()
        if _is_cancelled():
            _note_grace(began)


def start_clean_up(backend: Owner, call: Callable[[], Awaitable[object]]) -> None:
    """A clean-up that no caller waits for. Its failure is logged."""
    _Task(backend, call, is_clean_up=True).abandon()
