"""Lets a thread use an async context manager, such as a lock or a watch, in a plain `with` statement.

The client's own thread runs an event loop. `__enter__` starts a task there, which enters the async context manager, and then
sleeps while the caller runs its body. `__exit__` wakes the task, and waits until it has exited. It must be one task, because the
context manager may contain cancel scopes and task groups, which belong to the task that opens them.

Invariants: every block that was entered is exited, even if the client closes first or the thread is interrupted at any
point of its `with` statement. For example, Ctrl-C just before `__exit__` still releases a lock (`_GuardedExit`). A forked child
exits no block, because the blocks belong to the parent.
"""

from __future__ import annotations

import sys
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, asynccontextmanager
from dis import opmap
from functools import partial, wraps
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeVar

import anyio
import trio

from trimaran_client.blocking.waiting import begin, held_back_after_loss, losses, wait_unless_lost
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.detached import Missed
from trimaran_client.life.holders import CALLING_THREAD, Outlasted
from trimaran_client.life.timeouts import GRACE_S
from trimaran_client.locks.claim import claim_of
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.threads.crossing import Outcome, PortalCall, wait_any
from trimaran_client.threads.portal import Portal

B = TypeVar("B")
C = TypeVar("C")

Body = tuple[type[BaseException] | None, BaseException | None, TracebackType | None]


class Block(ABC):
    """One `with` block. Call `abandon` if the thread is interrupted in `enter` or `leave`, or cannot call `leave`."""

    _bound_exit: weakref.ref[Any] | None = None
    #: The program has not seen that it was entered.
    was_missed = False
    is_abandoned = False

    @abstractmethod
    def enter(self) -> Any: ...

    @abstractmethod
    def leave(self, body: Body) -> bool:
        """Exit the block. Returns whether the body's exception is suppressed."""

    @abstractmethod
    def abandon(self, _guard: object = None) -> None:
        """Exit the block as cancelled, unless it has ended. Does not wait."""

    def guard(self, bound_exit: weakref.ref[Any]) -> None:
        """Abandon the block when that object is released, unless `unguard` was called.

        The weak reference with the callback is stored on the object itself. If a suspended generator becomes garbage in
        a cycle, the reference is garbage too, so the collector does not call it. The collector closes the generator
        instead, which exits the block normally.
        """
        self._bound_exit = bound_exit
        bound_exit().guard = weakref.ref(bound_exit(), self.abandon)  # type: ignore[union-attr]

    def unguard(self) -> None:
        """Undo `guard`, because a needless callback could swallow a KeyboardInterrupt."""
        if self._bound_exit is None:
            return
        bound_exit = self._bound_exit()
        if bound_exit is not None:
            bound_exit.guard = None


class EnteredBlock(Block, Generic[C]):
    """Enters and exits one context manager. `make` is called in the client's thread."""

    def __init__(self, portal: Portal[Any], make: Callable[[], AbstractAsyncContextManager[C]]) -> None:
        self._portal = portal
        self._make = make
        self._entered: Outcome[C] = Outcome()
        self._leaving = trio.Event()
        self._body: Body = (None, None, None)
        self._call = PortalCall(self._run, is_ordered=True)
        self._call.context.run(CALLING_THREAD.set, threading.current_thread())
        #: The lock, permit or leadership that the thread was still using when the client closed.
        self._outlasting: InnerClaim | None = None

    def enter(self) -> C:
        self._portal.check_may_wait()
        begin(self._portal, held_back_after_loss(self._call))
        wait_unless_lost(self._entered, self._call)
        if not self._entered.is_done:
            self._call.result()  # raises the error of entering
        return self._entered.result()

    def leave(self, body: Body) -> bool:
        if self._portal.is_forked or self._portal.is_own_thread:  # the collector may close a generator in that thread
            self.abandon()
            return False
        return self._leave(body)

    def _leave(self, body: Body) -> bool:
        self._body = body
        self._portal.post(self._leaving.set)
        wait_any((self._call,))
        if isinstance(self._call.error, ClientClosed):
            if self._outlasting is not None:
                self._outlasting.end_after_close(body[1])
            return False  # the client has closed, and its own block raises the reason
        return self._call.result()

    def abandon(self, _guard: object = None) -> None:
        self.is_abandoned = True
        self._portal.abandon(self._call)

    async def _enter(self, manager: AbstractAsyncContextManager[C]) -> C:
        return await manager.__aenter__()

    async def _run(self) -> bool:
        manager = self._make()
        value = await self._enter(manager)
        self._entered.succeed(value)
        try:
            await self._leaving.wait()
        except BaseException as error:  # the thread has abandoned the block, or the client is closing
            claim = claim_of(value)
            # A job is a subclass, and is simply delivered again.
            if type(claim) is InnerClaim and not self.is_abandoned:
                await self._outlast_close(claim, error)
            cause = self._cause_of_exit(error)
            await manager.__aexit__(type(cause), cause, cause.__traceback__)
            raise
        return bool(await manager.__aexit__(*self._body))

    def _cause_of_exit(self, cancellation: BaseException) -> BaseException:
        if self.was_missed:
            return Missed()
        if self._outlasting is not None:
            return Outlasted()
        return cancellation

    async def _outlast_close(self, claim: InnerClaim, closing: BaseException) -> None:
        if claim.kept_until is not None:
            # The close has just ended the thread's calls, such as a watch's. If that ends the block, release the lock.
            with trio.move_on_after(GRACE_S, shield=True):
                await self._leaving.wait()
            if self._leaving.is_set():
                await claim.abandon(closing)
        if not (self._leaving.is_set() or claim.is_leaving):
            self._outlasting = claim


class _Statement(threading.local):
    """The `with` statement that this thread is beginning: the ID of its manager, and the `__exit__` that it has bound."""

    bound: tuple[int, weakref.ref[Any]] | None = None


_statement = _Statement()
#: The instructions with which a `with` statement looks up `__exit__`, before and since Python 3.14. On a Python with
#: neither, `__exit__` is a plain method: a block that is interrupted just before it stays entered until the client closes.
_WITH_OPCODES = {opmap[name] for name in ("BEFORE_WITH", "LOAD_SPECIAL") if name in opmap}


class _GuardedExit:
    """A descriptor for `__exit__`, which lets a block notice that its `with` statement has ended.

    A signal handler can raise before the first bytecode of `__exit__`, where no `try` reaches. But the statement binds
    `__exit__` before it calls `__enter__`, and releases the bound object however it ends.
    """

    def __init__(self, function: Callable[..., bool | None]) -> None:
        self._function = function

    def __get__(self, manager: object, _owner: type | None = None) -> Callable[..., bool | None]:
        if manager is None:
            return self._function
        frame = sys._getframe(1)
        if frame.f_code.co_code[frame.f_lasti] not in _WITH_OPCODES:
            return MethodType(self._function, manager)
        bound = partial(self._function, manager)  # not a method, which the interpreter releases before calling it
        _statement.bound = id(manager), weakref.ref(bound)
        return bound


class BlockManager(Generic[B]):
    """A context manager for threads. Subclasses say which block it enters, and what `__enter__` returns."""

    #: Several, if a lock is released in its block, and then entered again.
    _blocks: tuple[Block, ...] = ()

    def _new_block(self) -> Block:
        raise NotImplementedError

    def _adapt(self, value: Any) -> B:
        raise NotImplementedError

    def _keep(self, block: Block) -> None:
        self._blocks += (block,)

    def _take_kept(self) -> Block:
        # An inner block that was interrupted just before its `__exit__` is still listed.
        blocks = tuple(each for each in self._blocks if not each.is_abandoned)
        assert blocks, "exited without being entered"
        self._blocks = blocks[:-1]
        return blocks[-1]

    def __enter__(self) -> B:
        bound = _statement.bound
        _statement.bound = None
        block = self._new_block()
        try:
            if bound is not None and bound[0] == id(self):  # otherwise this is no `with` statement, as in an ExitStack
                block.guard(bound[1])
            value = self._adapt(block.enter())
            self._keep(block)
            return value  # noqa: TRY300  # an interruption may come here too
        except BaseException:
            block.was_missed = True
            block.abandon()
            block.unguard()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        block = self._take_kept()
        try:
            return block.leave((kind, error, trace))
        except BaseException:
            block.abandon()
            raise
        finally:
            block.unguard()

    if not TYPE_CHECKING:
        __exit__ = _GuardedExit(__exit__)


class GivingManager(BlockManager[B]):
    """A context manager whose block gives another object, for which programs tend to mistake it."""

    _hint = "use `with ... as value:` and access it on `value`"

    if not TYPE_CHECKING:  # a type checker would accept any name

        def __getattr__(self, name: str) -> object:
            raise AttributeError(f"this context manager has no attribute {name!r}: {self._hint}", name=name, obj=self)


class Entering(GivingManager[B]):
    """A context manager that can be entered once. Exiting may block, for example until a lock is released."""

    def __init__(
        self,
        portal: Portal[Any],
        make: Callable[[], AbstractAsyncContextManager[C]],
        adapter: Callable[[Portal[Any], C], B],
        block_type: Callable[[Portal[Any], Any], Block] = EnteredBlock,
    ) -> None:
        self._block_type = block_type
        self._portal = portal
        self._make: Callable[[], AbstractAsyncContextManager[Any]] = make
        self._adapter: Callable[[Portal[Any], Any], B] = adapter
        self._entered = False

    def _new_block(self) -> Block:
        if self._entered:
            raise RuntimeError("this block was already entered: create a new one, as in `with queue.take()`")
        self._entered = True
        return self._block_type(self._portal, self._make)

    def _adapt(self, value: Any) -> B:
        return self._adapter(self._portal, value)

    if not TYPE_CHECKING:  # a type checker would accept the loop

        def __iter__(self) -> NoReturn:
            raise TypeError("this context manager is not iterable: use `with ... as value:` and iterate over `value`")


class Losable(Protocol):
    """A session, a lock or a leadership."""

    def cancel_on_loss(self) -> AbstractContextManager[anyio.CancelScope]: ...


class _LossBlock(EnteredBlock[None]):
    """A task waits in the async `cancel_on_loss` block. The error that ends it also ends the waits of this thread."""

    def __init__(self, portal: Portal[Any], held: Losable) -> None:
        super().__init__(portal, partial(_cancelled_on_loss, held))
        self._raised_before = losses().raised
        self._losses = losses().outcomes

    def enter(self) -> None:
        super().enter()
        self._losses.append(self._call)

    def leave(self, body: Body) -> bool:
        self._forget()
        if body[0] is None and losses().raised == self._raised_before:
            return super().leave(body)  # raises a loss that could not interrupt the thread, because it made no call
        self.abandon()
        return False

    def abandon(self, _guard: object = None) -> None:
        self._forget()
        super().abandon()

    def _forget(self) -> None:
        if self._call in self._losses:
            self._losses.remove(self._call)


@asynccontextmanager
async def _cancelled_on_loss(held: Losable) -> AsyncIterator[None]:
    with held.cancel_on_loss():
        yield


class _CancellingOnLoss(BlockManager[None]):
    def __init__(self, portal: Portal[Any], held: Losable) -> None:
        self._portal = portal
        self._held = held

    def _new_block(self) -> _LossBlock:
        return _LossBlock(self._portal, self._held)

    def _adapt(self, _value: None) -> None:
        return None

    def __call__(self, function: Callable[..., B]) -> Callable[..., B]:
        """Decorate `function`, so that each call runs in such a block."""

        @wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            with _CancellingOnLoss(self._portal, self._held):
                return function(*args, **kwargs)

        return call


def cancelling_on_loss(portal: Portal[Any], held: Losable) -> AbstractContextManager[None]:
    """See BlockingSession.cancel_on_loss."""
    return _CancellingOnLoss(portal, held)
