"""What a member stores and when: its log, its state, and received snapshots that replace both.

Owns the order of a turn: first finished jobs, then the next write of the log. Then durable entries are applied and
their responses sent, and the state's changes are saved if enough have accumulated. One batch is applied while the next is being
written. Knows no trio, thread or clock: jobs.py runs the work, and `PersistenceOwner` gives the time. Production and simulator
both use this.

Invariants: one write of the log at a time; the state is saved in order, with its applied index, and is synced before
the log is truncated; nothing is saved while a snapshot is being installed; after a failure no store is written again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, Protocol

from trimaran.hooks.storage import StorageError, StoreSize
from trimaran.member.base.activity import LOG_WRITE, SPAN_MIN_S
from trimaran.member.base.condition import Use
from trimaran.member.base.steps import Resume, Running, Steps
from trimaran.member.base.steps import run as run_steps
from trimaran.member.member import Member
from trimaran.member.parts.log_write import LogWrite
from trimaran.metrics.member import MemberMetrics
from trimaran.mvcc.batch import WriteBatch
from trimaran.order import SnapshotMeta
from trimaran.runtime.base.jobs import StoreJobs, carried_out
from trimaran.runtime.storage.install import install
from trimaran.state.dump import ByteReader, DumpError

#: Number of revision records that start a commit of the state immediately; fewer wait for _STATE_DELAY_S.
_STATE_RECORDS: Final = 1_000
#: The longest time before a change is written to the state store, in seconds. The log already has it.
_STATE_DELAY_S: Final = 0.1
#: Changes that may wait for the state store. Above this, writes of the log wait too, and so do proposals.
_STATE_BACKLOG: Final = 100_000
#: A log write up to this size takes barely longer than its sync, so it does not need another thread.
_SHORT_BYTES: Final = 256 * 1024


class SnapshotContent(Protocol):
    """A snapshot to install, in the format of state/dump.py."""

    @property
    def file(self) -> ByteReader: ...

    def close(self) -> None: ...


class PersistenceOwner(Protocol):
    """The replica around the member, as this module sees it."""

    def now(self) -> float: ...

    def wake(self) -> None:
        """Run another turn soon."""
        ...

    def send(self) -> None:
        """Send the member's messages."""
        ...

    def claim(self, meta: SnapshotMeta) -> SnapshotContent:
        """Return the snapshot that the order wants to install."""
        ...

    def log_written(self, took_s: float, entries: int, at: float) -> None:
        """Called after each log write, to detect slow disks."""
        ...

    def log_truncated(self, index: int) -> None: ...

    def installed(self, index: int) -> None:
        """A snapshot was installed, and the member uses it."""
        ...

    def store_failed(self, which: str, error: Exception) -> None:
        """A store has failed, so this member must stop, or be repaired."""
        ...


class Persistence:
    """Made for one member. A turn is: `advance`, send messages, `save`."""

    def __init__(self, member: Member, stores: StoreJobs, owner: PersistenceOwner) -> None:
        self._member = member
        self._stores = stores
        self._owner = owner
        self._jobs: deque[Callable[[], None]] = deque()
        self._log_busy = False
        self._advancing = False
        self._written: list[LogWrite] = []
        self._saves = 0
        self._saving_changes = 0
        #: Used only on the state's thread.
        self._commit_error: Exception | None = None
        self._waiting_for_saves: list[Resume] = []
        self._unsaved_since = inf
        self._installation: Running | None = None
        self.installing = False
        self.failed = False

    # Measurements; also used by store work (stores.StoresOwner).

    @property
    def metrics(self) -> MemberMetrics:
        return self._member.metrics

    def stopwatch(self) -> float:
        return self._member.host.stopwatch()

    # A turn.

    def advance(self) -> None:
        """The part of a turn before its messages are sent."""
        member = self._member
        self._advancing = True
        for _ in range(len(self._jobs)):
            self._jobs.popleft()()
        member.pump()
        self._write_log()
        written, self._written = self._written, []
        for write in written:
            member.log_written(write)
        if written and member.has_messages:
            self._owner.send()  # the next write must not delay these messages
        if written or member.holds:
            member.pump()
            self._write_log()
        self._advancing = False
        if self._written:  # written on this thread just now: respond to the last batch before applying this one
            self._owner.wake()

    def save(self) -> None:
        """Save the state's changes if enough have accumulated or they have waited long enough."""
        if self.installing:
            return
        size = self._member.unsaved
        if not size:
            self._unsaved_since = inf
            return
        now = self._owner.now()
        self._unsaved_since = min(self._unsaved_since, now)
        if self._saves or self.failed:
            return
        if size >= _STATE_RECORDS or now - self._unsaved_since >= _STATE_DELAY_S:
            self._start_save()

    def in_turn(self, job: Callable[[], None]) -> None:
        """Run a job in the next turn. There, an error ends the replica, and responses are flushed."""
        self._jobs.append(job)
        self._owner.wake()

    def measured(self, size: StoreSize) -> None:
        self._member.measured(*size)

    def flush_state(self) -> None:
        """Save everything applied so far. Jobs given to the state's worker after this call see it."""
        if self._member.unsaved and not self.failed and not self.installing:
            self._start_save()

    def when_saved(self, resume: Resume) -> None:
        """Call `resume` once no save is in progress, immediately if there is none."""
        if self._saves:
            self._waiting_for_saves.append(resume)
        else:
            resume(None)

    def close(self) -> None:
        """Cancel the installation of a snapshot. If it has begun, the next start completes it."""
        if self._installation is not None:
            self._installation.cancel()

    @property
    def is_state_usable(self) -> bool:
        return not self.failed and self._member.allows(Use.STATE) and not self._member.is_reloading

    @property
    def is_idle(self) -> bool:
        """Whether no write is in progress. After a failure, one of the log may still be with its worker."""
        return not self._saves and not (self._is_installation_running or (self._log_busy and not self.failed))

    @property
    def is_writing(self) -> bool:
        """Whether entries are being written, or wait for a save of the state or for earlier entries to be applied."""
        is_waiting = self._log_busy or self.awaited_changes > 0 or self._member.applier.is_backlogged
        return is_waiting and not (self.failed or self.installing)

    @property
    def awaited_changes(self) -> int:
        """The size of the saves that the log waits for; 0 if it does not wait."""
        return self._saving_changes if self._member.unsaved > _STATE_BACKLOG else 0

    @property
    def _is_installation_running(self) -> bool:
        return self._installation is not None and not self._installation.done

    def start_over(self) -> None:
        """The stores have been opened again, after a repair."""
        self._written = []
        self._commit_error = None
        self.failed = self.installing = self._log_busy = False

    # The log.

    def _write_log(self) -> None:
        if self._log_busy or self.failed or self._member.unsaved > _STATE_BACKLOG or self._member.applier.is_backlogged:
            return
        write = self._member.take_log_write()
        if write is None:
            return
        if write.snapshot is not None and not self._member.allows(Use.STATE):
            self.failed = True  # later writes depend on this one, and the repair makes them all obsolete
            return
        self._log_busy = True
        if write.snapshot is not None:
            self.installing = True
            self._installation = run_steps(self._install(write, write.snapshot, self._owner.claim(write.snapshot)))
            return
        self.metrics.log_batch_entries.observe(len(write.entries))
        job = partial(self._append, write)
        done = partial(self._log_written, write, self._owner.now())
        if self._member.has_messages:
            self._owner.send()  # the other members write the same entries meanwhile
        # During a long write the loop continues to take requests and apply entries. It may wait for a short one.
        self._stores.log_worker.submit(job, done, short=write.entry_bytes <= _SHORT_BYTES)

    def _append(self, write: LogWrite) -> None:
        """Runs on the log's thread, or on the loop's for short writes."""
        stopwatch = self._member.host.stopwatch
        began = stopwatch()
        self._stores.log.append(write.entries, write.hard_state)
        self.metrics.log_append_s.observe(stopwatch() - began)

    def _log_written(self, write: LogWrite, began: float, result: Exception | None) -> None:
        self._log_busy = False
        now = self._owner.now()
        self._owner.log_written(now - began, len(write.entries), now)
        if now - began >= SPAN_MIN_S:
            activity = self._member.activity
            ended = activity.stopwatch()
            activity.log_writes.add(ended - (now - began), ended, "")
            if self._advancing:  # it ran on this thread
                activity.held_up_by(LOG_WRITE, now - began)
        if isinstance(result, Exception):
            self._fail("log", result)
        else:
            self._written.append(write)
        if not self._advancing:
            self._owner.wake()

    def _truncate_log(self, index: int, term: int) -> None:
        def truncation(result: Exception | None) -> None:
            if isinstance(result, Exception):
                self._fail("log", result)
            else:
                self._member.replication.truncate(index)
                self._owner.log_truncated(index)

        self._stores.log_worker.submit(partial(self._stores.log.compact, index, term), truncation)

    # The state.

    def _start_save(self) -> None:
        """Commit the accumulated changes. If the log is long, also sync the state, so that the log can be truncated."""
        self._saving_changes += self._member.unsaved
        batch = self._member.take_batch()
        truncation = self._member.replication.truncation_due(self._member.machine)
        state = self._stores.state

        metrics, stopwatch = self.metrics, self._member.host.stopwatch
        metrics.state_batch_records.observe(len(batch.revisions))

        def job() -> StoreSize:
            if self._commit_error is not None:  # this job was waiting behind it, and its batch would leave a gap
                raise self._commit_error
            began = stopwatch()
            try:
                state.commit(batch)
                if truncation is not None:
                    state.sync()
            except BaseException as error:
                self._commit_error = error if isinstance(error, Exception) else StorageError(repr(error))
                raise
            metrics.backend_commit_s.observe(stopwatch() - began)
            return state.size()

        self._saves += 1
        self._unsaved_since = inf
        self._stores.state_worker.submit(job, partial(self._saved, batch, truncation))

    def _saved(self, batch: WriteBatch, truncation: tuple[int, int] | None, result: StoreSize | Exception) -> None:
        self._saves -= 1
        if isinstance(result, Exception):
            self._fail("state", result)
        else:
            self._member.batch_committed(batch)
            self.measured(result)
            if truncation is not None:
                self._truncate_log(*truncation)
        if not self._saves:
            self._saving_changes = 0
            waiting, self._waiting_for_saves = self._waiting_for_saves, []
            for resume in waiting:
                resume(None)
        self._owner.wake()

    def _fail(self, which: str, error: Exception) -> None:
        """A failed write must never be retried."""
        self.failed = True
        self._owner.store_failed(which, error)

    # Installing a snapshot.

    def _next_turn(self, resume: Resume) -> None:
        self.in_turn(partial(resume, None))

    def _install(self, write: LogWrite, snapshot: SnapshotMeta, received: SnapshotContent) -> Steps:
        member, stores = self._member, self._stores
        hard_state = write.hard_state
        assert hard_state is not None, "a snapshot brings a new commit index"
        # Later entries are appended together with the commit index, which may point to them.
        alone = hard_state._replace(commit=snapshot.index)
        try:
            yield self.when_saved
            while member.holds:  # applying an entry may read the history
                yield self._next_turn
            member.store.retire()
            machine = yield from install(stores, snapshot, alone, received.file, self)
            if write.entries or hard_state != alone:
                append = partial(stores.log.append, write.entries, hard_state)
                yield from carried_out(stores.log_worker, append, self.in_turn)
            size = stores.state.size()
        except (StorageError, DumpError, OSError) as error:
            self._fail("state", error)
            return
        finally:
            received.close()
        member.adopt(machine)
        self._owner.installed(snapshot.index)
        self.measured(size)
        self._written.append(write)
        self._log_busy = self.installing = False
        self._owner.wake()
