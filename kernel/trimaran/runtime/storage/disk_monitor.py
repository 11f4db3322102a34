"""Watches a running member's disk: that its files still exist, and that optional data gives way when space is short.

A process can keep writing to deleted files without any error, and would acknowledge writes that no restart finds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trimaran.disk.datadir import DataDir
from trimaran.disk.presence import Presence
from trimaran.disk.space import RESERVE_BYTES
from trimaran.hooks.storage import StorageError
from trimaran.member.base.condition import Use
from trimaran.member.member import Member
from trimaran.runtime.base.system import SYSTEM
from trimaran.runtime.storage.spool import Spool

_INTERVAL_S: Final = 1.0
#: With less free space, the log is no longer kept for members that are catching up.
_LOW_BYTES: Final = 4 * RESERVE_BYTES


class DiskMonitor:
    """Runs as long as the member. `lost` must stop the member."""

    def __init__(self, member: Member, data_dir: DataDir | None, spool: Spool, lost: Callable[[str], None]) -> None:
        self._member = member
        self._presence = None if data_dir is None else Presence(data_dir)
        self._spool = spool
        self._lost = lost
        self._due_at = 0.0
        self._failure = ""

    def start(self) -> None:
        self._member.timers.call_after(0.0, self._tick)

    def remember_files(self) -> None:
        """Call this once the member has written an entry: the log opens its files only then. A repair calls it again."""
        if self._presence is not None and self._member.allows(Use.CALL):
            self._guarded(self._presence.remember)

    def forget_files(self) -> None:
        """A repair is about to replace them."""
        if self._presence is not None:
            self._presence.forget()

    def _tick(self) -> None:
        member = self._member
        if member.stopped is None:
            self.start()
            self._guarded(self._spool.give_way)
            if member.timers.now >= self._due_at:
                self._due_at = member.timers.now + _INTERVAL_S
                self._guarded(self._check_directory)

    def _check_directory(self) -> None:
        if self._presence is not None:
            self._presence.check()
            self._member.replication.is_disk_low = SYSTEM.get().free_bytes(self._presence.log_dir) < _LOW_BYTES

    def _guarded(self, check: Callable[[], None]) -> None:
        try:
            check()
        except StorageError as error:
            self._lost(str(error))
        except OSError as error:  # such as too many open files, which does not mean that data is lost
            if str(error) != self._failure:
                self._failure = str(error)
                self._member.host.warn("disk_not_checked", error=self._failure)
