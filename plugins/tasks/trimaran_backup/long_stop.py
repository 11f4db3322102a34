"""Gives a lone store's stop more time for a step that a short-lived program would otherwise never finish.

    the step                         without it
    its folder's first snapshot      the folder restores nothing, although the archive has accepted its changes
    a snapshot that is due           no file expires, and each restore replays more of them
    the wait for a dead owner        a store that was restored by hand does not become the current one

A server leaves its snapshots to its next start: while it stops, its clients cannot renew their leases.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Final

import trio

from trimaran.failures import failures_of
from trimaran_backup import keeper, launcher
from trimaran_backup.run import Run

POLL_S: Final = 0.5
#: Yields a function to call before the long step, which extends the limit.
Extendable = AbstractAsyncContextManager[Callable[[], None]]


class LongStop:
    """The extensions of one stop, which end LONG_STOP_S after it began. The rest of the stop then gets `usual_s` again."""

    def __init__(self, run: Run, usual_s: float) -> None:
        self._run = run
        self._usual_s = usual_s
        self._ends_at = trio.current_time() + launcher.LONG_STOP_S
        self._is_announced = False

    def for_first_snapshot(self, limit: trio.CancelScope) -> Extendable:
        """With `restore`, the directory may end with this process, so even a server waits."""
        is_allowed = self._run.options.restore or not self._run.launcher.has_network
        return self._extendable(limit, "backup_awaits_first_snapshot", is_allowed=is_allowed, beats=True)

    def for_silence(self, limit: trio.CancelScope) -> Extendable:
        return self._extendable(limit, "backup_awaits_silence")

    def for_snapshot(self, limit: trio.CancelScope) -> Extendable:
        return self._extendable(limit, "backup_awaits_snapshot", is_allowed=not self._run.launcher.has_network)

    @asynccontextmanager
    async def _extendable(
        self, limit: trio.CancelScope, event: str, *, is_allowed: bool = True, beats: bool = False
    ) -> AsyncIterator[Callable[[], None]]:
        """An owner that has not closed its claim `beats`, or a standby would take over after 20 s."""
        has_begun, usual = trio.Event(), limit.deadline
        try:
            async with trio.open_nursery() as nursery:
                if is_allowed:
                    nursery.start_soon(self._extend, limit, has_begun, event, beats)
                yield has_begun.set
                nursery.cancel_scope.cancel()
        except ExceptionGroup as failed:
            raise failures_of(failed)[0] from None
        if limit.deadline > usual:
            limit.deadline = trio.current_time() + self._usual_s

    async def _extend(self, limit: trio.CancelScope, has_begun: trio.Event, event: str, beats: bool) -> None:
        run, usual = self._run, limit.deadline
        await has_begun.wait()
        if not await run.is_alone():  # the next leader does it
            return
        limit.deadline = longest = max(usual, self._ends_at)
        run.log.info(event, limit_s=launcher.LONG_STOP_S)
        if not self._is_announced:
            self._is_announced = True
            await run.in_thread(run.launcher.on_long_stop)
        async with trio.open_nursery() as nursery:
            if beats:
                nursery.start_soon(keeper.beat, run)
            while True:
                # A process that waits for this directory would time out, and its host takes the step anyway.
                with suppress(OSError):  # the next check may succeed
                    limit.deadline = usual if await run.in_thread(run.launcher.is_handing_over) else longest
                await trio.sleep(POLL_S)
