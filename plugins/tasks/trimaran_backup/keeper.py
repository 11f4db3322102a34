"""Keeps a running store's claim on its archive: writes the heartbeat, and checks whether another store has taken over.

If this process is frozen for a minute, for example, a standby claims the archive. `watch` finds that claim when the
process resumes, and a store with `backup_restore` then refuses writes.

Neither loop waits for uploads: otherwise a slow upload would make a standby conclude that the owner is dead.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import trio

from trimaran_backup import ownership
from trimaran_backup.run import Failures, Run

_QUIET_BEATS: Final = 60


async def beat(run: Run) -> None:
    """Repeat the head whenever the uploads have not replaced it in time. Runs until it is cancelled."""
    failures = Failures(run, "heartbeat")
    while True:
        began = trio.current_time()
        if began >= run.head_at + ownership.HEARTBEAT_S:
            with failures.counted():
                await run.in_thread(partial(run.heads.repeat, run.environment.new_beat()))
            run.head_at = max(run.head_at, began)
        await trio.sleep_until(run.head_at + ownership.HEARTBEAT_S)


async def watch(run: Run) -> None:
    """Poll the claims until cancelled: often only if the store must stop for a newer claim, or waits to claim."""
    failures = Failures(run, "claim")
    await run.has_folder.wait()
    while True:
        with failures.counted():
            await settle(run)
        for _ in range(_QUIET_BEATS):  # not one long sleep, because the store may leave its folder meanwhile
            await trio.sleep(ownership.HEARTBEAT_S)
            if failures.count or run.ownership.gate is not None or run.ownership.may_claim:
                break


async def settle(run: Run, *, is_closing: bool = False) -> None:
    if run.ownership.gate is not None and not await run.is_alone():  # the store has grown into a cluster
        run.ownership.gate = None
    await run.in_thread(partial(run.ownership.settle, trio.current_time(), is_closing=is_closing))
