"""`client.lock` for threads."""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

import trio

from trimaran_client.blocking.adapters import Adapter, blocking
from trimaran_client.blocking.claiming import EnteredClaim
from trimaran_client.blocking.holding import EnteredBlock, GivingManager
from trimaran_client.blocking.sessions import BlockingMutex
from trimaran_client.kinds import is_generator_function
from trimaran_client.locks.lock import Lock
from trimaran_client.locks.uses import Use
from trimaran_client.tasks import in_asyncio_task

P = ParamSpec("P")
T = TypeVar("T")


class BlockingLock(GivingManager[BlockingMutex], Adapter[Lock]):
    """`with lock as held:` in any number of threads and forked workers, or a decorator for an ordinary function.

    Entering raises the errors of `Mutex.acquire`, or RuntimeError if this thread already holds the lock.
    """

    _hint = "use `with ... as value:` and access it on `value`; `session.lock(...)` has acquire and release"

    holder = blocking(Lock.holder)
    waiters = blocking(Lock.waiters)

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Hold the lock during each call of `function`."""
        refusal = f"the lock of a blocking client can decorate only an ordinary function, got {function!r}"
        if inspect.iscoroutinefunction(function) or is_generator_function(function):
            raise TypeError(refusal)

        @wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> Any:
            with self:
                result = function(*args, **kwargs)
            if inspect.iscoroutine(result):  # another decorator has hidden an async function
                result.close()
                raise TypeError(refusal)
            return result

        return call

    # `binding.inner` keeps the uses, because it stays the same in a forked child.

    def _new_block(self) -> EnteredBlock[Any]:
        bound = self.binding.current()
        block = EnteredClaim(bound.portal, bound.inner._once, bound.here._client if bound.here else None)
        self.binding.inner._uses.check_not_nested(self._use(block), blocks_loop=_is_in_loop())
        return block

    def _keep(self, block: EnteredBlock[Any]) -> None:
        self.binding.inner._uses.add(self._use(block), blocks_loop=_is_in_loop())

    def _take_kept(self) -> EnteredBlock[Any]:
        block: EnteredBlock[Any] = self.binding.inner._uses.pop(threading.current_thread(), sys._getframe(2))
        return block

    def _use(self, block: EnteredBlock[Any]) -> Use[Any]:
        caller_of_enter = sys._getframe(3)
        return Use(block, threading.current_thread(), caller_of_enter, self.inner._target, lambda: block.is_abandoned)

    def _adapt(self, value: Any) -> BlockingMutex:
        return BlockingMutex(self.portal, value)


def _is_in_loop() -> bool:
    return in_asyncio_task() or trio.lowlevel.in_trio_task()
