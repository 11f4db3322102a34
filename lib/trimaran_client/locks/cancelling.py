"""Cancels a block of an asyncio task by asyncio's rules: once, so that its clean-up code can await.

`asyncio.timeout` does the same, but differs in two ways. Nested blocks would each cancel the task, and one loss often ends
several. And it relies on `Task.cancelling()`, which stays too high after a TaskGroup's child has failed before Python 3.13,
or after any code has caught a cancellation without calling `uncancel`.

The nested blocks of a task share one cancellation, which is idle, requested or sent. The outermost block that has requested
it catches it, and makes it idle again. A block that clean-up code enters after it was sent has a cancellation of its own.
If the body drops it, as `asyncio.wait_for` can before Python 3.12, it is sent again: the block must not run without its lock.
Invariant: no block catches a cancellation that the program has requested too.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

#: The interval between checks that a cancellation was not dropped.
_CHECK_S: Final = 0.5
#: The longest wait for the clean-up of another cancellation. It outlasts the grace period of an interrupted call.
_DEFER_S: Final = 2.0
_CURRENT: Final[ContextVar[_Cancellation | None]] = ContextVar("CANCELLATION", default=None)


class _Cancellation:
    def __init__(self, task: asyncio.Task[Any]) -> None:
        self.task = task
        #: The blocks that have requested it.
        self.requests: set[object] = set()
        #: Once it is sent: the task's count of cancellations before that.
        self.count_before: int | None = None
        #: The lowest count of cancellations with which one of those blocks was entered.
        self._count_on_entry = 0
        #: The errors that the task had when it was sent.
        self._held_before: list[BaseException] = []
        self._has_interrupted_clean_up = False
        self._message = f"cancelled by cancel_on_loss {id(self):x}"

    def request(self, block: object, count: int) -> None:
        if not self.requests or count < self._count_on_entry:
            self._count_on_entry = count
        self._defer_until = self.task.get_loop().time() + _DEFER_S
        self.requests.add(block)
        # From a callback, the task is suspended, and so cannot leave the block before the cancellation arrives.
        self.task.get_loop().call_soon(self._send, count, _CHECK_S)

    def _send(self, count: int, check_s: float) -> None:
        if not self.requests or self.count_before is not None:  # its blocks have ended, or it was sent already
            return
        if self.task.cancelling() != count:  # let any other cancellation arrive first, or asyncio would merge the two
            self.task.get_loop().call_soon(self._send, self.task.cancelling(), check_s)
            return
        loop = self.task.get_loop()
        held = list(_held_by(self.task))
        # One more than on entry may be a stale count. With two more, a timeout and a stale count look like a timeout
        # merged with the program's cancellation, until its clean-up has ended.
        is_ambiguous = count > self._count_on_entry + 1 and any(map(_is_cancellation, held))
        if is_ambiguous and loop.time() < self._defer_until:
            loop.call_later(_CHECK_S / 100, self._send, -1, check_s)
            return
        self.count_before = count
        self._held_before = held
        counts = {}
        if count:  # only then can another cancellation's clean-up be running
            counts = {task: task.cancelling() for task in asyncio.all_tasks()}
        self.task.cancel(self._message)  # asyncio passes it on to the tasks that this one awaits
        reached = [task for task, before in counts.items() if task.cancelling() > before]
        self._has_interrupted_clean_up = any(_is_cancellation(each) for task in reached for each in _held_by(task))
        self._check = loop.call_later(check_s, self._resend_if_dropped, check_s, False)

    def _resend_if_dropped(self, check_s: float, was_missing: bool) -> None:
        """Looks twice, because no coroutine holds the error while it passes from one task to another."""
        held = (each for task in asyncio.all_tasks() if task.cancelling() for each in _held_by(task))
        own = list(filter(_is_cancellation, _held_by(self.task)))
        # If a child of a TaskGroup fails while it is cancelled, the group's errors take the place of the cancellation.
        # Nothing tells that group from others, so any counts while it is handled. One in a variable shows no clean-up.
        own += [each for each in _held_by(self.task, only_handled=True) if isinstance(each, BaseExceptionGroup)]
        is_missing = all(each in self._held_before for each in own) and not any(map(self._has_caused, held))
        if is_missing and was_missing:
            self.count_before = None
            self._send(self.task.uncancel(), _CHECK_S / 20)  # soon enough to reach the pause of a loop that retries
        else:
            self._check = self.task.get_loop().call_later(check_s, self._resend_if_dropped, check_s, is_missing)

    def _has_caused(self, error: BaseException) -> bool:
        return any(
            each and _is_cancellation(each) and each.args == (self._message,) for each in (error, error.__context__)
        )

    def interrupted_group(self, error: BaseException) -> BaseException | None:
        """The errors of a TaskGroup that this has cancelled. Since Python 3.13, the group then cancels its task again."""
        group = error.__context__
        if error.args == (self._message,):  # this cancellation itself has met a group that the body was handling
            return None
        if not isinstance(group, BaseExceptionGroup) or group in self._held_before:
            return None
        return group

    def withdraw(self, block: object, count_on_entry: int, error: BaseException | None) -> bool:
        """The block ends with `error`. Returns whether only this cancellation has interrupted it, and ends here."""
        self.requests.discard(block)
        if self.requests or self.count_before is None:
            return False
        self._check.cancel()
        count = self.task.uncancel()
        count_before = self.count_before
        self.count_before = None
        if count <= count_on_entry:  # nothing else has cancelled the task since the block began
            return True
        # The count may be stale, so only these signs show a cancellation that the program still expects.
        is_another = isinstance(error, asyncio.CancelledError) and not self._has_caused(error)
        return not (count > count_before or is_another or self._has_interrupted_clean_up)


def _is_cancellation(error: BaseException) -> bool:
    return isinstance(error, asyncio.CancelledError)


def _held_by(task: asyncio.Task[Any], *, only_handled: bool = False) -> Iterator[BaseException]:
    """The errors for which its coroutines are suspended in `except` or `finally` clauses, and by default any in their variables.

    The next error's `__context__` would not tell: each `except` clause that awaits a coroutine replaces it.
    """
    coroutines: list[object] = [task.get_coro()]
    for coroutine in coroutines:  # the list grows by those that each one awaits
        referents = gc.get_referents(coroutine)
        for each in referents:
            if issubclass(type(each), BaseException):
                is_handled = each is referents[-1]  # CPython lists a coroutine's current error last
                if is_handled or not only_handled:
                    yield each
            elif issubclass(type(each), Coroutine | Generator | AsyncGenerator) and each not in coroutines:
                coroutines.append(each)


@contextmanager
def cancellable_once(on_cancelled: Callable[[], None]) -> Iterator[Callable[[], None]]:
    """Gives the function that cancels the block. `on_cancelled` is called at its end, unless it raises another error."""
    task = asyncio.current_task()
    assert task is not None
    block = object()
    outer = _CURRENT.get()
    # A child task inherits the variable, and clean-up code needs a cancellation that is not spent yet.
    can_share = outer is not None and outer.task is task and outer.count_before is None
    shared = outer if outer and can_share else _Cancellation(task)
    count = task.cancelling()
    _CURRENT.set(shared)
    try:
        yield partial(shared.request, block, count)
    except BaseException as error:
        ends_here = shared.withdraw(block, count, error)
        if not (ends_here and isinstance(error, asyncio.CancelledError)):
            raise
        group = shared.interrupted_group(error)
        if group is not None:
            group.add_note("cancel_on_loss has cancelled this TaskGroup")
            raise group from None
        on_cancelled()
    else:
        if shared.withdraw(block, count, None):  # the body has caught the cancellation
            on_cancelled()
    finally:
        _CURRENT.set(outer)
