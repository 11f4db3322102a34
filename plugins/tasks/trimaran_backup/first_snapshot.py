"""Gives a stopping store more time for the first snapshot of its folder.

Without that snapshot, the folder restores nothing, although the archive has accepted its changes. With `backup_restore`, the
data directory may end with the container, so a short job on a large store would lose all of its writes at a clean close.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from trimaran.failures import failures_of
from trimaran_backup import keeper, launcher
from trimaran_backup.run import Run

_POLL_S: Final = 0.5


@asynccontextmanager
async def extendable(run: Run, limit: trio.CancelScope, usual_s: float) -> AsyncIterator[Callable[[], None]]:
    """Yield a function to call before the first snapshot. That extends `limit`, which began with `usual_s`.

    After an extension, the rest of the stop gets `usual_s` again.
    """
    is_saving, usual = trio.Event(), limit.deadline
    try:
        async with trio.open_nursery() as nursery:
            if run.ownership.gate is not None:
                nursery.start_soon(_extend, run, limit, usual - usual_s + launcher.FIRST_SNAPSHOT_S, is_saving)
            yield is_saving.set
            nursery.cancel_scope.cancel()
    except* Exception as failed:
        raise failures_of(failed)[0] from None
    if limit.deadline > usual:
        limit.deadline = trio.current_time() + usual_s


async def _extend(run: Run, limit: trio.CancelScope, longest: float, is_saving: trio.Event) -> None:
    usual = limit.deadline
    await is_saving.wait()
    limit.deadline = longest
    run.log.info("backup_awaits_first_snapshot", limit_s=launcher.FIRST_SNAPSHOT_S)
    await run.in_thread(run.launcher.on_long_stop)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.beat, run)  # or a standby would take over after 20 s, without these writes
        while True:
            # A process that waits for this directory would time out, and its host saves the snapshot anyway.
            with suppress(OSError):  # the next check may succeed
                limit.deadline = usual if await run.in_thread(run.launcher.is_handing_over) else longest
            await trio.sleep(_POLL_S)
