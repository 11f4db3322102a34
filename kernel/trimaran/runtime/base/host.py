"""The host of a member in a replica: trio's clock, the signal that starts a turn, and the log."""

from __future__ import annotations

import trio

from trimaran.hooks.log import Logger
from trimaran.member.base.log_clock import LogClock
from trimaran.order import Role
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.signal import Signal
from trimaran.runtime.base.slowness import Slowness
from trimaran.runtime.base.system import SYSTEM


class TrioHost:
    """Implements member.base.host.MemberHost. Create it on the replica's trio thread."""

    def __init__(self, config: NodeConfig, log: Logger) -> None:
        self.log = log
        self.signal = Signal()
        self.slowness = Slowness(log, config.heartbeat_interval_s, config.election_timeout_s)
        self._role_change = trio.Event()
        # Each is called several times per turn, so they are not wrapped in methods.
        self.wake = self.signal.set
        self.now = trio.lowlevel.current_clock().current_time
        self.system = SYSTEM.get()
        self.stopwatch = self.system.stopwatch
        self.boot_time = self.system.boot_time
        self.boot_id = self.system.boot_id
        self.log_clock: LogClock | None = None

    def unix_time(self) -> float:
        return self.system.unix_time()

    def unix_time_s(self) -> int:
        return int(self.system.unix_time())

    def warn(self, event: str, **values: object) -> None:
        self.log.warning(event, **values)

    def role_changed(self, role: Role, leader: int, term: int) -> None:
        self._role_change.set()
        self._role_change = trio.Event()
        self.log.info("role", role=role.name.lower(), leader=f"{leader:x}", term=term)
        if role is not Role.LEADER:
            self.slowness.forget_all()

    async def wait_for_role_change(self) -> None:
        """Wait for the next change of role or leader."""
        await self._role_change.wait()
