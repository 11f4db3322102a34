"""The lock that a blocking client's `lock` or `semaphore` returns. It gives each `with` statement its own block of the async lock.

direct_locks.py enters and exits that block, and ../locks/open_blocks.py finds the right one when several threads share this object.
"""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Callable
from functools import partial, wraps
from typing import Any, ParamSpec, TypeVar

import trio

from trimaran_client.blocking.adapters import Adapter, blocking
from trimaran_client.blocking.blocks import Block, GivingManager
from trimaran_client.blocking.direct_locks import EnteredClaim
from trimaran_client.blocking.kept import Holding, following_transactions
from trimaran_client.blocking.sessions import BlockingMutex
from trimaran_client.data.kinds import is_generator_function
from trimaran_client.life.tasks import in_asyncio_task
from trimaran_client.locks.lock import Lock, inner_lock
from trimaran_client.locks.open_blocks import OpenBlock, OpenBlocks

P = ParamSpec("P")
T = TypeVar("T")


class BlockingLock(GivingManager[BlockingMutex], Adapter[Lock]):
    """A lock for any number of threads and forked workers. `store.lock` has an example, and the errors of entering it.

    It is a context manager, and a decorator for an ordinary function. The block's value has `held`, `fencing_token`, `lost` and
    `check`.
    """

    _hint = "use `with ... as value:` and access it on `value`; `session.lock(...)` has acquire and release"

    holder = blocking(Lock.holder)
    holders = blocking(Lock.holders)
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

    @property
    def _open_blocks(self) -> OpenBlocks[Block]:
        """Those of the first Lock, which stays the same in a forked child."""
        return inner_lock(self._binding.inner).open_blocks

    def _new_block(self) -> Block:
        bound = self._binding.current()
        here = inner_lock(bound.here).client if bound.here else None
        inner = inner_lock(bound.inner)
        make = partial(EnteredClaim, bound.portal, inner.new_block, here)
        block = following_transactions(bound.portal, make, partial(Holding, inner.target, inner.limit))
        self._open_blocks.check_not_nested(self._open_block(block), blocks_loop=_is_in_loop())
        return block

    def _keep(self, block: Block) -> None:
        self._open_blocks.add(self._open_block(block), blocks_loop=_is_in_loop())

    def _take_kept(self) -> Block:
        caller_of_exit = sys._getframe(2)
        return self._open_blocks.pop(threading.current_thread(), caller_of_exit)

    def _open_block(self, block: Block) -> OpenBlock[Any]:
        caller_of_enter = sys._getframe(3)
        target = inner_lock(self._inner).target
        return OpenBlock(block, threading.current_thread(), caller_of_enter, target, lambda: block.is_abandoned)

    def _adapt(self, value: Any) -> BlockingMutex:
        return BlockingMutex(self._portal, value)


def _is_in_loop() -> bool:
    return in_asyncio_task() or trio.lowlevel.in_trio_task()
