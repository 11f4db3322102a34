"""What the parts of the task share while this member is archiving."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple, TypeVar

import trio
from google.protobuf.wrappers_pb2 import BoolValue, BytesValue

from trimaran.client import Client
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran_backup.ages import Ages
from trimaran_backup.catalog import Catalog, Finding
from trimaran_backup.destination import Destination
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import write_head
from trimaran_backup.inspection import Inspector
from trimaran_backup.launcher import Launcher
from trimaran_backup.names import ArchiveFile, FileKind, FolderName
from trimaran_backup.options import RETENTION_S, BackupOptions
from trimaran_backup.ownership import Ownership
from trimaran_backup.urls import open_destination
from trimaran_cipher.cipher import Key
from trimaran_cipher.keyring import Keyring
from trimaran_support.journal import IS_ALONE_PATH, WITNESS_PATH, Point, Query, Witness

T = TypeVar("T")

#: Each of the four loops uses one. The others are for abandoned ones, which end at the destination's deadline.
_THREADS_MAX: Final = 12


class Environment:
    """What the task needs besides its client and trio's clock. The simulator replaces it."""

    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(_THREADS_MAX)

    def destination(self, url: str) -> Destination:
        return open_destination(url)

    async def in_thread(self, work: Callable[[], T]) -> T:
        """Run `work` in a thread. A cancellation abandons it, so that a hanging destination causes no delay."""
        return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=self._threads)

    def in_background(self, work: Callable[[], None]) -> None:
        trio.lowlevel.start_thread_soon(work, lambda outcome: outcome.unwrap())

    def new_beat(self) -> int:
        return secrets.randbits(32)

    def new_folder_id(self) -> str:
        return secrets.token_hex(4)


@dataclass(slots=True)
class Memory:
    """What a member keeps from one run to the next.

    Attributes:
        begun: a new folder until it is written to. A failed upload may still arrive, so a retry must use the same one.
        left_id: the folder that it last left for a new one.
        abandoned: the IDs of folders to which another history has written.
        complete_id: the ID of the folder whose tip could be restored when the last run ended.
        is_reviewed: a review has finished, and no later one was interrupted.
    """

    failures: int = 0
    gaps: int = 0
    ages: Ages = field(default_factory=Ages)
    begun: FolderName | None = None
    left_id: str = ""
    abandoned: set[str] = field(default_factory=set)
    complete_id: str = ""
    is_reviewed: bool = False


class Position(NamedTuple):
    """The folder that is being written, and the newest point in it."""

    folder: Destination
    folder_id: str
    tip: Point


class Heads:
    """Writes a run's heads in order, from any thread. Its methods block."""

    def __init__(self) -> None:
        self._last: Position | None = None
        self._lock = threading.Lock()

    def write(self, position: Position, beat: int) -> None:
        with self._lock:
            self._last = position
            write_head(position.folder, ArchiveFile(FileKind.HEAD, beat, position.tip, position.folder_id))

    def repeat(self, beat: int) -> None:
        with self._lock:
            if last := self._last:
                write_head(last.folder, ArchiveFile(FileKind.HEAD, beat, last.tip, last.folder_id))

    def leave(self) -> None:
        """Like `end`, but waits for a heartbeat in flight, which the store would take for that of another owner."""
        with self._lock:
            self.end()

    def end(self) -> None:
        """Stop repeating the head, so that an abandoned heartbeat cannot replace that of a later run."""
        self._last = None


@dataclass(slots=True)
class Run:
    """The shared state of one run of the backup task.

    Attributes:
        keys: blocks, and raises StorageError. It returns None if the archive is not encrypted.
        retention_s: that of its folder, as of the last listing.
        head_at: the monotonic time at which the last head was begun.
        has_folder: set once `ownership` has the ID of the folder.
        position: None until a folder is known to belong to this cluster's history.
        oldest, newest: the ends of what can be restored.
        current_at: the monotonic time when `newest` last advanced, or the run began.
        is_complete: the tip can be restored, as far as is known.
        findings: the files that this run has found unusable.
        review: set if the archive may need a full snapshot.
        files_until_review: after how many more files of changes `review` is set.
    """

    client: Client
    environment: Environment
    destination: Destination
    options: BackupOptions
    keys: Callable[[], Keyring | None]
    log: Logger
    memory: Memory
    ownership: Ownership
    launcher: Launcher
    retention_s: float = RETENTION_S
    heads: Heads = field(default_factory=Heads)
    head_at: float = field(default_factory=trio.current_time)
    has_folder: trio.Event = field(default_factory=trio.Event)
    position: Position | None = None
    oldest: Point | None = None
    newest: Point | None = None
    current_at: float = field(default_factory=trio.current_time)
    is_complete: bool = False
    findings: dict[ArchiveFile, Finding] = field(default_factory=dict)
    review: trio.Event = field(default_factory=trio.Event)
    files_until_review: float = inf

    async def in_thread(self, work: Callable[[], T]) -> T:
        return await self.environment.in_thread(work)

    async def is_alone(self) -> bool:
        """Whether this is the only member. Raises ApiError."""
        query = request(Query(Point(0, 0, 0, 0), is_local=True))
        return BoolValue.FromString(await self.client.backend.call(IS_ALONE_PATH, query)).value

    async def witness(self, point: Point) -> Witness:
        """Ask this member for evidence that `point` belongs to its cluster's history. Raises ApiError."""
        query = request(Query(point, is_local=True))
        return Witness.decode(BytesValue.FromString(await self.client.backend.call(WITNESS_PATH, query)).value)

    def active_key(self) -> Key | None:
        """Return the key for new files; None if the archive is not encrypted. Blocks."""
        keys = self.keys()
        return None if keys is None else keys.active()

    def inspector(self, catalog: Catalog) -> Inspector:
        """Make an Inspector with this run's keys, which also accepts unencrypted files. Blocks."""
        return Inspector(catalog, self.keys(), accepts_plain=True)

    def needs_review(self) -> None:
        self.is_complete = False
        self.review.set()

    def count_file(self) -> None:
        """Count an uploaded file of changes. Each process that leaves a shared store may cause one, at any rate."""
        self.files_until_review -= 1
        if self.files_until_review == 0:
            self.review.set()

    def found_unusable(self, file: ArchiveFile, problem: str) -> None:
        self.findings[file] = Finding(problem)
        self.memory.failures += 1
        self.log.error("backup_damaged", error=problem, next_step="run `trimaran backup status --verify`")


class Failures:
    """Logs the failures of one activity when they begin and end, and counts each."""

    def __init__(self, run: Run, activity: str) -> None:
        self._run = run
        self._activity = activity
        self.count = 0

    def failed(self, error: Exception) -> None:
        self._run.memory.failures += 1
        self.count += 1
        if self.count.bit_count() == 1:  # at the first, second, fourth, ... attempt
            self._run.log.error("backup_failed", activity=self._activity, error=str(error), attempts=self.count)

    def succeeded(self) -> None:
        if self.count:
            self._run.log.info("backup_resumed", activity=self._activity)
        self.count = 0

    @contextmanager
    def counted(self) -> Iterator[None]:
        """One attempt, whose failure does not end the caller."""
        try:
            yield
        except (ArchiveError, StorageError) as error:
            self.failed(error)
        else:
            self.succeeded()


def request(query: Query) -> bytes:
    return BytesValue(value=query.encode()).SerializeToString()
