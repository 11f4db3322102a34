"""Opens a client: for a block (`async with`), or until `aclose()` (`await`), for example in a notebook.

One task must both enter and exit the block of a node in a trio program. For `await`, a task is started that does this.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Generator
from contextlib import AbstractAsyncContextManager
from contextvars import Context, copy_context
from types import TracebackType
from typing import Any, Final, Generic, NoReturn, TypeVar

import anyio

from trimaran_client.base_client import close_with
from trimaran_client.client import Client
from trimaran_client.life.tasks import spawn, wait_uninterrupted

C = TypeVar("C", bound=Client)

#: Called in the program's event loop before a client or node opens there. Only `trimaran_testing` adds to it.
LOOP_HOOKS: Final[list[Callable[[], None]]] = []


def prepare_loop() -> None:
    for hook in LOOP_HOOKS.copy():  # another thread may change the list
        hook()


class Opening(AbstractAsyncContextManager[C], Generic[C]):
    """Opens a client: `async with trimaran.connect(...) as client:`, or `client = await trimaran.connect(...)`."""

    def __await__(self) -> Generator[Any, None, C]:
        return _open(self).__await__()

    def __enter__(self) -> NoReturn:
        raise TypeError(f"{_HINT}; for a plain `with`, call the _blocking variant of this function")

    def __exit__(self, *_: object) -> None:
        """Never called, because `__enter__` raises."""

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"the client is not open yet: it has no attribute {name!r}; {_HINT}", name=name, obj=self)


_HINT = "use `async with ... as client:` or `client = await ...`"


class OpeningBlock(Opening[C]):
    """Opens a client with an async context manager."""

    def __init__(self, block: AbstractAsyncContextManager[C]) -> None:
        self._block = block

    async def __aenter__(self) -> C:
        prepare_loop()
        return await self._block.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        return await self._block.__aexit__(kind, error, trace)


async def _open(opening: Opening[C]) -> C:
    """Raises the error that entering the block raises."""
    kept = Keeper(opening, copy_context())
    cancelled = anyio.get_cancelled_exc_class()
    try:
        await kept.entered.wait()
    except (cancelled, KeyboardInterrupt, SystemExit):
        await kept.cancel()
        raise
    if kept.error is not None:
        raise kept.error
    client = kept.client
    close_with(client, kept.close)
    return client


class Keeper(Generic[C]):
    """Starts the task that keeps the client's block open. With `on_left`, the client need not be closed before its loop ends."""

    client: C

    def __init__(self, opening: Opening[C], context: Context, on_left: Callable[[], object] | None = None) -> None:
        self._on_left = on_left
        self._opening = opening
        self.entered = anyio.Event()
        self.leave = anyio.Event()
        self.left = anyio.Event()
        self._scope = anyio.CancelScope()
        self.error: Exception | None = None
        spawn(self._run, context, self._scope.cancel)

    async def _run(self) -> None:
        """Runs until `close`, or until the event loop ends and cancels it."""
        try:
            with self._scope:
                async with self._opening as self.client:
                    self.entered.set()
                    await self.leave.wait()
        except Exception as error:
            self.error = error  # raised by `_open` or `close`
        finally:
            self.entered.set()
            self.left.set()
            if self._on_left is not None:
                self._on_left()
            elif not self.leave.is_set() and (self.error is None or self._scope.cancel_called):
                warnings.warn("a trimaran client was not closed: await client.aclose()", ResourceWarning, stacklevel=1)

    async def cancel(self) -> None:
        """Give up the opening, and wait until everything is released."""
        self.leave.set()
        self._scope.cancel()
        await wait_uninterrupted(lambda: [self.left])

    async def close(self) -> None:
        self.leave.set()
        await wait_uninterrupted(lambda: [self.left])
        if self.error is not None:
            raise self.error
