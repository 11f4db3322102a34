"""Runs a *standby*: a restored store that waits for the archive's owner to stop, and then takes over.

In a rolling deployment, the new container starts while the old one still runs. It serves reads of the restored point,
and changes nothing until it may claim the archive (ownership.py). At each look at the archive, it does one of these:

    the archive                                  the standby
    has a live owner, or does not respond        waits
    is free, and has nothing newer               claims it, and continues in place
    is free, and has newer data                  is restarted with that, or refuses writes if it cannot be
    is free, but refuses the claim               waits, because it could not archive its writes either

After five minutes, a standby is either a new container whose predecessor drains slowly, or a worker that someone has
forgotten. It cannot tell which, so it *yields*: it takes over only for a waiting write, and 20 s later than a new
standby would. When production is deployed again, its new container therefore claims the archive before the forgotten
worker does.
A standby that was restored by hand from an earlier point gives up instead, because its claim would discard newer
writes.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

import trio

from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.node import ConfigError, WriteGate
from trimaran_backup.errors import ArchiveError
from trimaran_backup.latest import LatestFolder
from trimaran_backup.launcher import Launcher
from trimaran_backup.ownership import Ownership, Verdict
from trimaran_backup.tenure import TenureState

T = TypeVar("T")

POLL_S = 0.5
#: When it begins to yield, and how often it looks at the archive from then on.
LIMIT_S = 300.0
YIELDING_POLL_S = 3.0
_REMEDIES: Final = (
    "It takes over after that has closed or fallen silent. For a copy, use `trimaran snapshot restore` "
    "without backup_url; for several replicas, use PostgreSQL or a cluster"
)
_YIELDING: Final = (
    "this store has been a standby for over five minutes, so its reads may be old. The backup's owner has stopped, and this "
    "store takes over for a waiting write, once a newer store has had 20 s to do so"
)


def standby_reason(owner: object) -> str:
    return f"this store is a standby, because another one owns the backup {owner}. {_REMEDIES}"


class Standby:
    """Waits for the archive's owner, and takes over.

    `restore_beside` blocks, and prepares the swap (trimaran_support.swapping). `decided` is set after the first look.
    """

    def __init__(
        self, ownership: Ownership, launcher: Launcher, restore_beside: Callable[[LatestFolder], None], log: Logger
    ) -> None:
        assert ownership.gate is not None
        self._ownership, self._launcher, self._restore_beside, self._log = ownership, launcher, restore_beside, log
        self._gate: WriteGate = ownership.gate
        self._has_warned = False
        #: The result of the last look, and the gate's count of waiting writes before it.
        self._verdict, self._waiting_writes = Verdict.WAITING, 0
        self.decided = trio.Event()

    async def run(self) -> None:
        """Returns once the store has stopped being a standby."""
        ownership, limit_at = self._ownership, trio.current_time() + LIMIT_S
        try:
            while not await self._has_ended():
                self._warn()
                await self._pause()
                if trio.current_time() < limit_at or ownership.tenure.is_yielding:
                    continue
                if (source := ownership.tenure.source) and source.is_rewind:
                    await self._give_up(f"it has been a standby of {ownership.owner} for {LIMIT_S:g} s")
                    return
                await _in_thread(partial(ownership.update, is_yielding=True))
                self._log.info("backup_standby_yields", owner=ownership.owner)
        finally:
            self.decided.set()

    async def _pause(self) -> None:
        """Wait for the next look. A yielding standby hurries only while a write waits for an archive that is free."""
        ends_at = trio.current_time() + YIELDING_POLL_S
        while True:
            await trio.sleep(POLL_S * random.uniform(0.5, 1.0))  # noqa: S311  # rivals must not stay in step
            is_wanted = self._verdict is not Verdict.WAITING and self._has_waiting_write
            if is_wanted or not self._ownership.tenure.is_yielding or trio.current_time() >= ends_at:
                return

    @property
    def _has_waiting_write(self) -> bool:
        return self._gate.waiting_writes != self._waiting_writes

    async def _has_ended(self) -> bool:
        """Try once to take over, and open or pause the gate accordingly. Returns whether the standby has ended."""
        ownership = self._ownership
        contend = partial(ownership.contend, trio.current_time(), has_waiting_write=self._has_waiting_write)
        self._verdict, self._waiting_writes = Verdict.WAITING, self._gate.waiting_writes
        try:
            verdict = self._verdict = await _in_thread(contend)
            if verdict is Verdict.OUTDATED:
                await self._catch_up()
            elif verdict is Verdict.UNWRITABLE:
                raise ArchiveError(ownership.problem)  # like any other failure of the archive
            elif verdict is Verdict.CLAIMED:
                self._log.info("backup_claimed", url=str(ownership.destination))
                self._gate.open()
            else:
                self._gate.pause(_YIELDING if verdict is Verdict.YIELDING else standby_reason(ownership.owner))
                return False
        except (ArchiveError, StorageError, ConfigError) as error:
            self._gate.pause(f"this store is a standby, and cannot take over the backup: {error}")
            return False
        ownership.is_frozen = not self._gate.is_open
        return True

    def _warn(self) -> None:
        self.decided.set()
        if not self._has_warned:
            self._has_warned = True
            self._log.warning(
                "backup_standby", reason=self._gate.reason, next_step="its reads may be old, and its writes wait"
            )

    async def _catch_up(self) -> None:
        """Restart the node with the owner's last writes, or give up if that is not possible."""
        ownership, launcher, latest = self._ownership, self._launcher, self._ownership.newer
        assert latest is not None
        source = ownership.tenure.source
        is_continued = source is None or latest.contains(source.folder_id, source.revision)
        if launcher.restart is None or ownership.tenure.state is not TenureState.STANDBY or not is_continued:
            await self._give_up(
                f"{latest.folder} has {'newer' if is_continued else 'other'} data than this store has restored"
            )
            return
        self._gate.pause(f"this store is a standby, and is loading the last writes from {latest.folder}")
        if launcher.swaps:
            await _in_thread(partial(self._restore_beside, latest))
        else:
            await _in_thread(partial(ownership.update, silent=ownership.pulse))
        self._log.info("backup_has_newer_data", folder=str(latest.folder), revision=latest.tip.revision)
        launcher.restart()

    async def _give_up(self, reason: str) -> None:
        self._gate.refuse(f"{reason}. Stop all processes that have this store open, and start again")
        self._log.error(
            "backup_standby_ended", reason=reason, next_step="stop all processes of this store, and start again"
        )
        await _in_thread(partial(self._ownership.update, has_given_up=True, is_yielding=False))


async def _in_thread(work: Callable[[], T]) -> T:
    return await trio.to_thread.run_sync(work, abandon_on_cancel=True)
