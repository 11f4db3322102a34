"""What periodic work remembers between a member's runs, in the file `schedule` of its data directory.

No start needs it, so it is not synced: if it is lost or damaged, the work is only postponed.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from trimaran.member.member import Member
from trimaran.mvcc.checksums import seal, unseal
from trimaran.mvcc.errors import ChecksumError
from trimaran.runtime.storage.stores import Stores
from trimaran_server.upkeep.history_age import Sample

FILE: Final = "schedule"


class Schedule:
    """The times that periodic work depends on, kept across restarts if there is a data directory.

    Attributes:
    compared_at: the second at which the current interval between comparisons began, if it is known.
    starts: some of the member's recent starts.
    """

    def __init__(self, member: Member, stores: Stores | None = None) -> None:
        self._member = member
        self._stores = stores
        self._path = stores.data_dir.path / FILE if stores and stores.data_dir else None
        #: A restored cluster has another ID, and other revisions.
        self._key = member.cluster_id.to_bytes(8)
        self.compared_at: int | None = None
        self.starts: list[Sample] = []
        if self._path is not None:
            with suppress(OSError, ChecksumError):
                self.compared_at, starts = json.loads(unseal(self._key, self._path.read_bytes()))
                self.starts = [Sample(*each) for each in starts]

    def comparison_due_s(self, interval_s: float) -> float:
        """The time until the first comparison of this run. Without a file, those are at fixed times of day."""
        now = self._member.host.unix_time_s()
        if self._stores is not None and self._path is None:
            return interval_s - now % interval_s
        if self.compared_at is None or self.compared_at > now:
            self.note_comparison()
            return interval_s
        return max(self.compared_at + interval_s - now, 0)

    def is_comparison_overdue(self, interval_s: float) -> bool:
        return self.compared_at is not None and self._member.host.unix_time_s() >= self.compared_at + interval_s

    def note_comparison(self) -> None:
        self.compared_at = self._member.host.unix_time_s()
        self.save()

    def save(self) -> None:
        if self._stores is not None and self._path is not None and self._member.stopped is None:
            data = seal(self._key, json.dumps([self.compared_at, self.starts]).encode())
            self._stores.state_worker.submit(partial(_write, self._path, data), self._saved)

    def _saved(self, error: Exception | None) -> None:
        if error is not None:
            self._member.host.warn("schedule_not_saved", reason=str(error))


def _write(path: Path, data: bytes) -> None:
    path.unlink(missing_ok=True)  # it may belong to another user
    with open(path, "xb", opener=partial(os.open, mode=0o600)) as file:
        file.write(data)


def once_led(member: Member, work: Callable[[], None]) -> None:
    """Call `work` as soon as the member has applied an entry of its current leader, and can propose its own."""
    is_led = member.order.leader and member.machine.applied_term == member.order.term
    if is_led and not member.machine.version.is_below_floor:
        work()
    else:
        member.timers.call_after(member.config.heartbeat_s, partial(once_led, member, work))
