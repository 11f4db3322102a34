"""Takes a running member out of service when its state is damaged, has its engine repair the state, and brings it back."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from trimaran.failures import StartupError
from trimaran.hooks.storage import StorageCorruptError, StorageError
from trimaran.member.base.condition import Condition, Event, Use
from trimaran.member.base.steps import Wait
from trimaran.member.duties.progress import NOTHING
from trimaran.mvcc.errors import MissingRecord
from trimaran.runtime.base.waiting import wait_for
from trimaran.runtime.cluster.damage import NO_REPAIR_ADVICE, REPAIR_ADVICE, RESTORE_ADVICE, Outvoted
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.failure import SPLIT_ADVICE, Failures
from trimaran.runtime.storage.disk_monitor import DiskMonitor
from trimaran.runtime.storage.persistence import Persistence
from trimaran.runtime.storage.spool import Spool

#: The errors that say that the state is wrong. After any other, the disk or the program is at fault, and the replica ends.
DAMAGE: Final = (StorageCorruptError, MissingRecord, Outvoted)
_RESTART_ADVICE: Final = "start the member again; if its log is in memory, replace it"


class Recovery:
    """Suspends a damaged member, and resumes it after its repair.

    `repair` is the engine's, and takes the reason. `stores_data` is the engine's too.

    Attributes:
        is_enabled: whether the settings and stores allow repairs.
        on_repaired: called once the member has written with its new state.
    """

    def __init__(
        self,
        failures: Failures,
        resources: Resources,
        persistence: Persistence,
        spool: Spool,
        disk: DiskMonitor,
        repair: Callable[[str], Awaitable[None]],
        start_soon: Callable[..., None],
        *,
        stores_data: bool,
    ) -> None:
        openers = resources.stores.openers
        has_log = not stores_data or (openers is not None and openers.is_log_durable)
        self.is_enabled = resources.config.auto_repair and has_log
        self.on_repaired: Callable[[], None] | None = None
        self._failures = failures
        self._member = failures.member
        self._log = failures.log
        self._resources = resources
        self._persistence = persistence
        self._spool = spool
        self._disk = disk
        self._repair = repair
        self._start_soon = start_soon
        self._stores_data = stores_data

    def is_damage(self, error: Exception) -> bool:
        return isinstance(error, DAMAGE)

    def begin(self, damage: Exception) -> None:
        """Start a repair, unless one is under way. If there can be none, the replica ends."""
        if advice := self._refusal(damage):
            self._failures.damaged(damage, advice)
        elif not self._failures.failed and self._member.condition is not Condition.REPAIRING:
            self._log.error("state_damaged", reason=str(damage), next_step=REPAIR_ADVICE)
            self._member.fail(damage)
            self._member.suspend()
            self._resources.stores.distrust(damage)
            self._spool.end_outgoing(StorageError(f"the state of this member is damaged: {damage}"))
            self._disk.forget_files()
            self._start_soon(self._run, str(damage))

    def _refusal(self, damage: Exception) -> str:
        """The operator's next step if the member must stop instead; otherwise ""."""
        if isinstance(damage, Outvoted) and not damage.is_repairable:
            return SPLIT_ADVICE
        if self._stores_data and max(len(self._resources.peers.members), len(self._member.machine.members)) < 2:
            return RESTORE_ADVICE
        if not self._resources.config.auto_repair:
            return NO_REPAIR_ADVICE
        return "" if self.is_enabled and self._member.stopped is None else _RESTART_ADVICE

    async def _run(self, reason: str) -> None:
        member = self._member
        began = member.host.now()
        try:
            await self._repair(reason)
        except StartupError as error:
            self._failures.repair_failed(error)
            return
        member.metrics.repairs += 1
        # Its state may be older than before, and clients must not see it go back.
        if not await self._succeeds(member.read):
            return
        member.handle(Event.CAUGHT_UP)
        self._log.info(
            "repair_finished", index=member.machine.applied_index, seconds=round(member.host.now() - began, 3)
        )
        # The log opens its files only for a write.
        if await self._succeeds(lambda done: member.propose(*NOTHING, lambda outcome: done(outcome.error))):
            self._disk.remember_files()
            if self.on_repaired is not None:
                self.on_repaired()

    async def _succeeds(self, attempt: Wait) -> bool:
        """Repeat `attempt` until its result is None. Returns False if the member stops, or fails again."""
        member = self._member
        while member.allows(Use.STATE) and member.stopped is None:
            if await wait_for(attempt) is None and member.allows(Use.STATE):
                return True
            await trio.sleep(member.config.heartbeat_s)
        return False

    # For the engine.

    def resume(self) -> None:
        """The stores can be used again."""
        self._persistence.start_over()
        self._member.handle(Event.NEW_STATE)

    async def drain(self) -> None:
        """Wait until the member's own writes of the stores have ended."""
        while not self._persistence.is_idle:  # noqa: ASYNC110 - once per repair
            await trio.sleep(self._member.config.heartbeat_s / 10)
