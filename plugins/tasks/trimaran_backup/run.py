"""What the two halves of the task share while this member is archiving."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

import trio
from google.protobuf.wrappers_pb2 import BytesValue

from trimaran.client import Client
from trimaran.hooks.log import Logger
from trimaran_backup.destination import Destination
from trimaran_backup.options import BackupOptions
from trimaran_encrypted.cipher import Key
from trimaran_support.journal import Point, Query

T = TypeVar("T")


@dataclass(slots=True)
class Counters:
    failures: int = 0
    gaps: int = 0


class Position(NamedTuple):
    """The timeline that is being written, and the newest point in it."""

    folder: Destination
    timeline_id: str
    tip: Point


@dataclass(slots=True)
class Run:
    """Attributes:
    active_key: blocks, and raises StorageError. It returns None if the archive is not encrypted.
    position: None until the destination has been written to.
    oldest, newest: the ends of what can be restored.
    is_complete: the tip can be restored, as far as is known.
    review: set if the archive may need a full snapshot.
    """

    client: Client
    destination: Destination
    options: BackupOptions
    active_key: Callable[[], Key | None]
    log: Logger
    counters: Counters
    threads: trio.CapacityLimiter
    position: Position | None = None
    oldest: Point | None = None
    newest: Point | None = None
    is_complete: bool = False
    review: trio.Event = field(default_factory=trio.Event)

    async def in_thread(self, work: Callable[[], T]) -> T:
        """A destination that hangs must not delay a cancellation, so the thread is abandoned then."""
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self.threads)

    def needs_review(self) -> None:
        self.is_complete = False
        self.review.set()


class Failures:
    """Logs the failures of one activity when they begin and end, and counts each."""

    def __init__(self, run: Run, activity: str) -> None:
        self._run = run
        self._activity = activity
        self.count = 0

    def failed(self, error: Exception) -> None:
        self._run.counters.failures += 1
        self.count += 1
        if self.count.bit_count() == 1:  # at the first, second, fourth, ... attempt
            self._run.log.error("backup_failed", activity=self._activity, error=str(error), attempts=self.count)

    def succeeded(self) -> None:
        if self.count:
            self._run.log.info("backup_resumed", activity=self._activity)
        self.count = 0


def request(query: Query) -> bytes:
    return BytesValue(value=query.encode()).SerializeToString()
