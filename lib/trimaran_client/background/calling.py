"""Calls the function of a periodic job or consumer: an async one in this task, and an ordinary one in a worker thread."""

from __future__ import annotations

import asyncio
import inspect
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from traceback import walk_tb
from types import FrameType
from typing import Any, Final

import anyio
import anyio.to_thread

from trimaran.failures import failures_of
from trimaran_client.background.databases import clean_connections, with_clean_connections
from trimaran_client.background.pools import is_importing_in_child
from trimaran_client.data.kinds import is_generator_function
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.process.caught import Caught
from trimaran_client.process.shared_loop import shared_loop

_LOSS_POLL_S: Final = 0.1


class JobFunction:
    """Calls a job's function; with `has_own_loop`, an async one in the shared asyncio loop. Raises TypeError.

    Make it in the thread that starts the job, whose stack shows whether an import does that.
    """

    def __init__(self, function: Callable[..., object], *, has_own_loop: bool, is_consumer: bool = False) -> None:
        if is_consumer:
            check_consumer(function)
        elif not callable(function) or is_generator_function(function):
            raise TypeError(f"a periodic job needs an ordinary or async function, got {function!r}")
        self._function = function
        self.has_own_loop = has_own_loop
        self.is_async = inspect.iscoroutinefunction(function)
        self.is_imported_by_child = is_importing_in_child()
        self.is_in_thread = False
        self._takes_argument = is_consumer or not _accepts(function)
        if self._takes_argument and not _accepts(function, None):
            raise TypeError(f"a periodic job's function must take no argument, or only its Run: got {function!r}")

    async def call(self, claim: InnerClaim, argument: object, *, may_leave_thread: bool = False) -> None:
        """Run the function. A thread cannot be cancelled, so a cancellation waits, unless `may_leave_thread`."""
        arguments = [argument] if self._takes_argument else []
        if self.is_async and not self.has_own_loop:
            claim.check()
            result: object = self._function(*arguments)
        else:
            self.is_in_thread, limiter = True, anyio.CapacityLimiter(1)
            caught = await anyio.to_thread.run_sync(
                self._in_thread, claim, arguments, abandon_on_cancel=may_leave_thread, limiter=limiter
            )
            self.is_in_thread = False
            result = caught.take()
        if inspect.isawaitable(result):
            with claim.cancel_on_loss(), _ending_only_the_run(SystemExit):
                try:
                    await with_clean_connections(result)
                except BaseExceptionGroup as group:  # a task group wraps an exit
                    if (exits := group.subgroup(SystemExit)) is None:
                        raise
                    raise failures_of(exits)[0] from group

    def _in_thread(self, claim: InnerClaim, arguments: list[object]) -> Caught:
        """Trio would reject a coroutine as a thread's result, and would keep an exception in a cycle of its frames."""
        with Caught() as caught:
            claim.check()
            with clean_connections(), _ending_only_the_run(BaseException):
                result = self._function(*arguments)
                if self.has_own_loop and inspect.isawaitable(result):
                    run_in_shared_loop(claim, result)
                else:
                    caught.result = result
        return caught


def check_consumer(function: Callable[..., object]) -> None:
    if not callable(function) or is_generator_function(function) or not _accepts(function, None):
        raise TypeError(f"a consumer needs an ordinary or async function that takes the job, got {function!r}")


@contextmanager
def _ending_only_the_run(kind: type[BaseException]) -> Iterator[None]:
    """Turn an exit that would end the client's event loop into a RuntimeError; suppress a successful `sys.exit`."""
    try:
        yield
    except Exception:
        raise
    except kind as error:
        if kind is SystemExit and is_from_signal_handler(error):
            raise
        if not isinstance(error, SystemExit) or error.code:
            raise RuntimeError(f"the function raised {error!r}") from error


def is_from_signal_handler(error: BaseException) -> bool:
    """Whether a signal handler raised the error. Its `sys.exit` is meant for the program, not the interrupted run."""
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    return any(_is_handler(frame, caller) for caller, frame in pairwise(frames))


def _is_handler(frame: FrameType, caller: FrameType) -> bool:
    """Whether the frame is a signal handler's.

    One check is not enough: a handler may be wrapped or uninstalled, or may have deleted its frame argument.
    """
    installed = {getattr(signal.getsignal(each), "__code__", None) for each in signal.valid_signals()}
    values = [each for value in frame.f_locals.values() for each in (value if type(value) is tuple else [value])]
    return frame.f_code in installed or any(each is caller for each in values)


def run_in_shared_loop(claim: InnerClaim, call: Awaitable[object]) -> object:
    """Block until the call has ended, and return its result. It is cancelled if the claim is lost."""
    claim.is_in_shared_loop = True
    try:
        return shared_loop().run(_until_lost(claim, call))
    finally:
        claim.is_in_shared_loop = False


async def until_shared_loop_is_free(claim: InnerClaim) -> None:
    """Returns at once if the claim's holder does not use that loop."""
    if claim.is_in_shared_loop:
        has_responded = shared_loop().probe()
        while not has_responded.is_set():  # noqa: ASYNC110
            await anyio.sleep(_LOSS_POLL_S)


async def _until_lost(claim: InnerClaim, call: Awaitable[object]) -> object:
    """Run the call until the claim is lost."""
    cancelling = asyncio.create_task(_cancel_when_lost(claim, asyncio.current_task()))
    try:
        return await with_clean_connections(call)
    finally:
        cancelling.cancel()
        if cancelling.done():
            claim.check()


async def _cancel_when_lost(claim: InnerClaim, task: asyncio.Task[Any] | None) -> None:
    """This polls, because the claim's events belong to another loop."""
    assert task is not None
    await asyncio.sleep(_LOSS_POLL_S)
    while not claim.lost:  # noqa: ASYNC110
        await asyncio.sleep(_LOSS_POLL_S)
    task.cancel()


def _accepts(function: Callable[..., object], *arguments: object) -> bool:
    try:
        inspect.signature(function).bind(*arguments)
    except TypeError:
        return False
    except ValueError:  # a built-in function without a signature
        pass
    return True
