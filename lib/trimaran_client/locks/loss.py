"""Records that a lock, session or job is lost, and tells everyone who checks it, waits for it, or is in `cancel_on_loss`.

A loss usually arrives through `report`, from a task that watches the key or the lease. But after a pause of the process, the
program may call `check` before any task has run. So `check` also asks `unreported`, which compares the lease's deadline with the
clock.

Owns the event and the cancel scopes; does not know what is lost or who reports it.
Invariant: it happens at most once, and the first report's message is kept. Used in one event loop, except
for `happened` and `check`, which change only `was_seen`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError
from trimaran_client.life.notifier import Notifier
from trimaran_client.life.tasks import in_asyncio_task
from trimaran_client.locks.cancelling import cancellable_once


class Loss:
    """Records the loss of a session or claim, and cancels the blocks that depend on it. `kind` is the error class.

    `unreported` returns the message of a loss that no task has had the time to report, or None.
    """

    def __init__(self, kind: type[ApiError], unreported: Callable[[], str | None] = lambda: None) -> None:
        self.kind = kind
        self._unreported = unreported
        self._text: str | None = None
        self._reported = Notifier()
        #: The function that cancels each block.
        self._blocks: dict[anyio.CancelScope, Callable[[], None]] = {}
        #: The program knows of the loss, or has been warned.
        self.was_seen = False

    @property
    def text(self) -> str | None:
        return self._text or self._unreported()

    @property
    def is_cancelling(self) -> bool:
        return self._text is not None and bool(self._blocks)

    @property
    def happened(self) -> bool:
        return self.text is not None

    def notice(self) -> None:
        """Report an unreported loss."""
        if text := self._unreported():
            self.report(text)

    def report(self, text: str) -> None:
        if self._text is None:
            self._text = text
            self._reported.send()
            for cancel in self._blocks.values():
                cancel()

    async def wait(self, interruptible: Callable[[], AbstractContextManager[None]]) -> None:
        self.notice()
        if self._text:
            await anyio.lowlevel.checkpoint()
        else:
            with interruptible():
                await self._reported.wait()
        self.was_seen = True

    def check(self) -> None:
        if text := self.text:
            self.was_seen = True
            raise self.kind(text)

    @contextmanager
    def cancelling(self) -> Iterator[anyio.CancelScope]:
        """Cancel the block when the loss happens, and then raise its error, as `trio.fail_after` or `asyncio.timeout` does.

        If the loss has already happened, the error is raised immediately. A block that ends before the cancellation
        reaches it ends normally.
        """
        self.check()
        scope = anyio.CancelScope()
        cancellable: AbstractContextManager[Callable[[], None]]
        if in_asyncio_task():
            cancellable = cancellable_once(lambda: self._raise_after(scope))
        else:
            cancellable = nullcontext(scope.cancel)
        with cancellable as cancel, scope:
            self._blocks[scope] = cancel
            try:
                yield scope
            finally:
                del self._blocks[scope]
        if scope.cancelled_caught:  # by the loss, or by the program, which has the scope too
            self.check()

    def _raise_after(self, scope: anyio.CancelScope) -> None:
        """Raise the loss, and set `cancelled_caught` for programs to read, though the scope has caught nothing."""
        scope.cancel()
        with suppress(AttributeError):  # anyio has no public setter; a change there must not hide the loss
            scope._cancelled_caught = True  # type: ignore[attr-defined]
        self.check()
