"""The order of entries in a shared log: appends this member's proposals, and delivers the entries of all members.

Without I/O: calls.py and jobs.py make the calls, and their results arrive between the member's turns. Production and
simulator both use this.

A linearizable read needs the log's end as of a moment after it arrived, so all waiting reads share the next call of
`SharedLog.read`. An append also returns the batches that others added before it. The log elects the leader, which
expires leases, saves snapshots, and trims the log.

Invariants: each entry is delivered once, without gaps; if the log no longer has the member's position, the member
restarts from the log's snapshot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from trimaran.hooks.order import (
    AwayError,
    ChainedPosition,
    Position,
    SharedLog,
    SharedLogError,
    TrimmedError,
    View,
    chain_of,
)
from trimaran.hooks.storage import StateSnapshot, StorageError
from trimaran.member.base.config import MemberConfig
from trimaran.metrics.histogram import Histogram
from trimaran.order import (
    UNKNOWN,
    ConfState,
    CoreStatus,
    Entry,
    EntryKind,
    HardState,
    LeaderUnknown,
    ProposalDropped,
    ReadState,
    Ready,
    Role,
    SnapshotMeta,
    SoftState,
)
from trimaran.runtime.base.jobs import Jobs
from trimaran.runtime.storage.wrappers import NO_WRAPPERS, Wrappers
from trimaran_server.shared_log.appender import GATHER_THRESHOLD, Appender, MarkRandomness
from trimaran_server.shared_log.batch import decode_batch
from trimaran_server.shared_log.calls import Calls, Poller
from trimaran_server.shared_log.progress import EARLIER_BATCHES_MAX, Progress, differs
from trimaran_server.shared_log.retry_timer import RetryTimer
from trimaran_server.shared_log.snapshot import LoadedSnapshot, load_snapshot, save_snapshot

#: The log is read at least this often, in seconds: its notifications may be lost.
READ_S: Final = 0.5
#: How often the member reports that it is alive, in seconds.
ATTEND_S: Final = 1.0
#: A member that has added nothing for this long probes the log with a write, and waits as long for the result. In seconds.
PROBE_S: Final = 2.0


class SnapshotPace(NamedTuple):
    """When the leader saves the next snapshot: after `bytes` of entries, or `share` of the last snapshot's size if that is
    more. So snapshots cost about as much as the entries, and a new member reads about three times the state's size.
    If the state has become smaller than the last snapshot, the state's size is used instead.
    """

    bytes: int = 32 * 1024 * 1024
    share: float = 1.0


PACE: Final = SnapshotPace()


class SharedJobs(NamedTuple):
    """Runs the calls of a SharedLog that share a thread."""

    append: Jobs
    read: Jobs
    wait: Jobs
    snapshot: Jobs


class SharedOwner(Protocol):
    """The node, as the order sees it."""

    def wake(self) -> None:
        """Run a turn soon."""
        ...

    def messages(self, messages: Sequence[bytes]) -> None:
        """Messages from other members have arrived."""
        ...

    def alive(self, members: Sequence[int]) -> None:
        """Record that these members are running, according to the log."""
        ...

    def state_bytes(self) -> int:
        """The size of the member's state."""
        ...

    def save_snapshot(self) -> None:
        """Take a snapshot of the state in the next turn, and call `SharedOrder.save` with it."""
        ...

    def snapshot_saved(self, position: Position, size_bytes: int) -> None:
        """The log has the snapshot."""
        ...

    def snapshot_superseded(self) -> None:
        """The snapshot was not saved, because the log has one that is at least as new."""
        ...

    def snapshot_failed(self, error: Exception) -> None:
        """The snapshot was not saved. Another one follows after more entries."""
        ...

    def history_lost(self, position: Position) -> None:
        """The log no longer has this position, although entries after it were not trimmed."""
        ...

    def reached(self, error: Exception | None) -> None:
        """Report that the log is reachable again, or why it is not. Called for every failed call."""
        ...

    def written(self) -> None:
        """The log has accepted a batch of this member."""
        ...

    def probe_overdue(self) -> None:
        """The log serves reads, but has accepted no batch of this member for a while. Called at each tick."""
        ...

    def order_failed(self, error: Exception) -> None:
        """The member must stop."""
        ...

    def after(self, seconds: float, work: Callable[[], None]) -> None:
        """Run `work` on the member's thread, between its turns."""
        ...


class SharedOrder:
    """Implements trimaran.order.Order. `begin` starts it."""

    def __init__(
        self,
        member: int,
        log: SharedLog,
        jobs: SharedJobs,
        start: Progress,
        config: MemberConfig,
        random: MarkRandomness,
        pace: SnapshotPace = PACE,
        poller: Poller | None = None,
        gather_threshold: int = GATHER_THRESHOLD,
        wrappers: Wrappers = NO_WRAPPERS,
        spool_dir: Path | None = None,
    ) -> None:
        """The member has the state at `start`. calls.py and appender.py explain `poller` and `gather_threshold`."""
        self.id = member
        self.term = start.position.term
        self.role = Role.FOLLOWER
        self.leader = 0
        self.commit = start.position.index
        self.consensus = None
        self.forwards_to = 0
        self._log = log
        self._jobs = jobs
        self._load_snapshot = partial(load_snapshot, log, wrappers, spool_dir)
        self._owner: SharedOwner
        self._read_ticks = max(1, round(READ_S / config.heartbeat_s))
        self._attend_ticks = max(1, round(ATTEND_S / config.heartbeat_s))
        self._probe_ticks = max(1, round(PROBE_S / config.heartbeat_s))
        self._leaderless_at = 0
        self._election_ticks = config.election_ticks + self._read_ticks
        patience_ticks = round(config.request_timeout_s / config.heartbeat_s)
        self._calls = Calls(log, jobs.append, jobs.read, poller)
        self.appender = Appender(
            self._calls, random, patience_ticks, RetryTimer(self._read_ticks), gather_threshold, self
        )
        #: The last entry received.
        self.end = self._applied = start.position
        #: Called whenever entries have been applied.
        self.on_progress: Callable[[Progress], None] | None = None
        #: Whether the state store is far behind. The log is then read only every READ_S, so that memory does not fill up.
        self.is_backlogged: Callable[[], bool] = lambda: False
        #: Whether the member cannot lead. It then does not report that it is alive.
        self.is_absent: Callable[[], bool] = lambda: False
        # The positions of batches that are not completely applied.
        self._unapplied: deque[Position] = deque()
        # Those of the last batches before them, for `Progress.earlier`.
        self._earlier: deque[Position] = deque((*start.earlier, start.position), EARLIER_BATCHES_MAX)
        self._entries: list[Entry] = []
        # Reading.
        self._reading = self._read_again = False
        self._read_backoff = RetryTimer(self._read_ticks)
        #: Others have added something, and the append in progress may return it.
        self._log_changed = False
        self._contexts: list[bytes] = []
        self._reads: list[ReadState] = []
        self._ticks = self._read_at = self._reached_at = 0
        self._attending = self._waiting = self.ended = False
        self._wait_backoff = RetryTimer(self._read_ticks)
        # Ready.
        self._number = 0
        self._given_soft = SoftState(0, Role.FOLLOWER)
        self._given_term = 0
        # Snapshots.
        self._loading = self._load_again = False
        self._load_backoff = RetryTimer(self._read_ticks)
        self._loaded: LoadedSnapshot | None = None
        # The number of the first Ready that offered `_loaded`, whether the next one offers it, and who must close it.
        self._installing = 0
        self._offering = self._claimed = False
        self.pace = pace
        self._snapshot_bytes = start.snapshot_bytes
        self._bytes_since = start.bytes_since
        self._saving = False
        #: Save a snapshot as soon as possible, even as a follower.
        self.snapshot_requested = False
        #: The index of the last snapshot that was saved, and of the last that was begun. The state cache records the
        #: latter, since a short run applies nothing after its save. That is safe, as only a saved snapshot leads to a trim.
        self._saved = self._begun = start.snapshot_index

    def begin(self, owner: SharedOwner) -> None:
        self._owner = owner
        self._attend()
        self._wait()

    def stop(self) -> None:
        """The log is being closed: failed calls no longer matter."""
        self.ended = True

    # For the member (trimaran.order.Order).

    @property
    def applied(self) -> Position:
        return self._applied

    def propose(self, payloads: Sequence[bytes]) -> None:
        """Queue the payloads to be appended. Raises ProposalDropped while the log cannot be reached."""
        if not self.leader:
            raise ProposalDropped("the log cannot be reached")
        self.appender.add(payloads)

    def read_index(self, context: bytes) -> None:
        if not self.leader:
            raise LeaderUnknown("the log cannot be reached")
        self._contexts.append(context)
        self._read()

    def index_at_once(self) -> int:
        """Always UNKNOWN, because another member may have appended to the log."""
        return UNKNOWN

    def tick(self) -> None:
        self._ticks += 1
        if self._ticks - self._reached_at > self._election_ticks and self.leader:
            self._lead(self.term, 0)
        if self.role is Role.LEADER and self.end.term != self.term and not self._loading and self.appender.idle:
            self.appender.add([b""])  # once this is applied, all entries of earlier terms are
        self.appender.tick()
        self._probe()
        if self._ticks - self._read_at >= self._read_ticks or self._contexts or self._read_again:
            self._read()
        if self._ticks % self._attend_ticks == 0:
            self._attend()
        self._wait()
        if self._load_again and self._load_backoff.over(self._ticks):
            self._load()
        self.save_if_due()

    def has_ready(self) -> bool:
        return bool(
            self._entries
            or self._reads
            or self._offering
            or self.leader != self._given_soft.leader
            or self.role is not self._given_soft.role
        )

    def ready(self) -> Ready:
        self._number += 1
        ready = Ready(self._number)
        if self.leader != self._given_soft.leader or self.role is not self._given_soft.role:
            ready.soft = self._given_soft = SoftState(self.leader, self.role)
            self._given_term = self.term
        if self._loaded is not None and self._offering:
            position = self._loaded.position
            ready.snapshot = SnapshotMeta(position.index, position.term, ConfState())
            ready.hard_state = HardState(position.term, 0, position.index)
            ready.must_sync = True
            self._installing, self._offering = self._installing or self._number, False
        ready.committed, self._entries = self._entries, []
        ready.reads, self._reads = self._reads, []
        return ready

    def claim(self) -> LoadedSnapshot:
        """The snapshot to install. The caller must close it."""
        assert self._loaded is not None, "only a loaded snapshot is installed"
        self._offering, self._claimed = False, True
        return self._loaded

    def persisted(self, number: int) -> None:
        """The snapshot is installed: continue after it."""
        if self._loaded is None or not 0 < self._installing <= number:
            return
        self.end = self._applied = position = self._loaded.position
        self._earlier = deque([position], EARLIER_BATCHES_MAX)
        self.commit = position.index
        self._saved = self._begun = position.index
        self._snapshot_bytes, self._bytes_since = self._loaded.size_bytes, 0
        self._loaded, self._installing, self._loading, self._offering = None, 0, False, False
        self._read()

    def applied_to(self, index: int) -> None:
        if self._loading:  # the state is about to be replaced
            return
        unapplied = self._unapplied
        while unapplied[0].index < index:
            self._earlier.append(unapplied.popleft())
        end = unapplied[0]
        self._applied = end if end.index == index else ChainedPosition(index, end.term, end.mark, chain_of(end))
        if self.on_progress is not None:
            earlier = () if chain_of(end) else tuple(self._earlier)
            self.on_progress(Progress(self._applied, self._begun, self._snapshot_bytes, self._bytes_since, earlier))

    @property
    def append_durations_s(self) -> Histogram:
        return self.appender.durations_s

    def status(self) -> CoreStatus:
        applied, last = self._applied.index, self.end.index
        return CoreStatus(
            id=self.id,
            term=self.term,
            vote=0,
            role=self.role,
            leader=self.leader,
            commit=self.commit,
            applied=applied,
            first_index=applied + 1,
            last_index=last,
            durable_index=last,
            conf=ConfState(),
            transferee=0,
            progress=(),
        )

    # Adding (appender.AppenderOwner).

    def added(self, end: Position, mark: int, payloads: Sequence[bytes], view: View) -> None:
        self._owner.written()
        self._have_view(end, view, mark, payloads)
        self._wait()

    @property
    def appends_fail(self) -> bool:
        return self.appender.failing

    def _probe(self) -> None:
        if not self.leader or self._loading:
            self._leaderless_at = self._ticks
            return
        waited_ticks = self._ticks - max(self.appender.added_at, self._leaderless_at)
        if waited_ticks >= self._probe_ticks and self.appender.idle:
            self.appender.probe()
        if waited_ticks >= 2 * self._probe_ticks:
            self._owner.probe_overdue()

    def appender_idle(self) -> None:
        if self._log_changed:
            self._read()
        self._wait()

    def after(self, seconds: float, work: Callable[[], None]) -> None:
        self._owner.after(seconds, work)

    def call_failed(self, error: Exception) -> None:
        if self.ended:
            return
        if isinstance(error, AwayError | SharedLogError):
            self._owner.reached(error)
        else:
            self._owner.order_failed(error)

    # Reading.

    def _read(self) -> None:
        """Read new entries. If a read is in progress, another one follows it."""
        is_throttled = self._ticks - self._read_at < self._read_ticks and self.is_backlogged()
        if self._reading or self._loading or is_throttled or not self._read_backoff.over(self._ticks):
            self._read_again = True
            return
        self._reading, self._read_again, self._log_changed = True, False, False
        self._read_at = self._ticks
        contexts, self._contexts = self._contexts, []
        self._calls.read(self.end.index, partial(self._have_read, self.end, contexts))

    def _have_read(self, end: Position, contexts: list[bytes], view: View | Exception) -> None:
        self._reading = False
        if isinstance(view, Exception):
            self._contexts = contexts + self._contexts
            self._read_backoff.failed(self._ticks)
            self.call_failed(view)
            return
        self._read_backoff.end()
        self._lead(view.term, view.leader)
        self._have_view(end, view)
        if self._loading:  # the current state may include lost entries: read again once it is replaced
            self._contexts = contexts + self._contexts
        else:
            self._reads += [ReadState(view.last, context) for context in contexts]

    def _have_view(self, end: Position, view: View, mark: int = 0, payloads: Sequence[bytes] = ()) -> None:
        """Handle the requested view of the log from `end` on. `payloads` are its own batch with this mark."""
        self._reached_at = self._ticks
        self._owner.reached(None)
        try:
            if not self._loading:
                self._continue_from(end, view, mark, payloads)
        except ValueError as error:
            self._owner.order_failed(error)
            return
        self._owner.wake()
        if self._contexts or self._read_again or self.end.index < view.last:
            self._read()

    def _continue_from(self, end: Position, view: View, mark: int, payloads: Sequence[bytes]) -> None:
        """Take the new entries of `view`, if it continues from `end`. Raises ValueError for a malformed or missing batch."""
        batches = view.batches
        if end.index > self.end.index:
            return  # requested before this member restarted from a snapshot
        if self.end.index < view.trimmed:
            self._restart()
        elif _lacks(view, self.end) or (end is not self.end and _lacks(view, end)) or (end.index and not batches):
            self._owner.history_lost(self.end)
            self._restart()
        else:
            for batch in batches:
                if batch.last > self.end.index:
                    if batch.last - batch.count > self.end.index:
                        raise ValueError(f"the shared log lacks entry {self.end.index + 1}: restore a backup of it")
                    entries = payloads if batch.mark == mark else decode_batch(batch.data, batch.count)
                    new = entries[self.end.index - batch.last :]
                    self._take(new, ChainedPosition(batch.last, batch.term, batch.mark, batch.chain))
            self.commit = max(self.commit, view.last)

    def _take(self, payloads: Sequence[bytes], end: Position) -> None:
        first, term = end.index - len(payloads) + 1, end.term
        self._entries.extend([Entry(term, at, EntryKind.NORMAL, data) for at, data in enumerate(payloads, first)])
        self._unapplied.append(end)
        self.end = end
        self.commit = max(self.commit, end.index)
        self._bytes_since += sum(map(len, payloads))

    def _lead(self, term: int, leader: int) -> None:
        """Adopt the log's term and leader. Between two of its own terms a member briefly follows: another may have led."""
        followed = self._given_soft.role is not Role.LEADER or self._given_term == term
        self.term, self.leader = term, leader
        self.role = Role.LEADER if leader == self.id and followed else Role.FOLLOWER

    # Other calls.

    def _wait(self) -> None:
        if not self._waiting and self._wait_backoff.over(self._ticks):
            self._waiting = True
            self._jobs.wait.submit(partial(self._log.wait, self.id, READ_S), self._have_waited)

    def _have_waited(self, messages: Sequence[bytes] | Exception) -> None:
        self._waiting = False
        if isinstance(messages, Exception):  # a tick tries again
            self._wait_backoff.failed(self._ticks)
            self.call_failed(messages)
            return
        self._wait_backoff.end()
        if messages:
            self._owner.messages(messages)
        if self.appender.busy:
            # Its response will include the new entries. The next wait starts then, not once for each batch that others
            # add.
            self._log_changed = True
        else:
            self._read()
            self._wait()

    def _attend(self) -> None:
        if not self._attending and not self.is_absent():
            self._attending = True
            self._jobs.read.submit(partial(self._log.attend, self.id), self._have_attended)

    def _have_attended(self, members: Sequence[int] | Exception) -> None:
        self._attending = False
        if isinstance(members, Exception):
            self.call_failed(members)
            return
        self._owner.alive(members)
        if not self.leader or self.leader not in members:
            self._read()

    def post(self, messages: Sequence[tuple[int, bytes]]) -> None:
        """Send messages to other members: (member, message)."""
        self._jobs.read.submit(partial(self._log.post, messages), self._have_done)

    def _have_done(self, result: Exception | None) -> None:
        if isinstance(result, Exception):
            self.call_failed(result)

    def leave(self, done: Callable[[], None]) -> None:
        """On shutdown, let another member take over immediately. Calls `done` even if the log is unreachable."""

        def left(result: Exception | None) -> None:
            self._have_done(result)
            done()

        self._jobs.read.submit(partial(self._log.leave, self.id), left)

    # Snapshots.

    def reload(self) -> None:
        """Restart from the log's snapshot. May be called at any time: a later Ready offers a snapshot that is still unread.

        An installation that is in progress may finish or fail; no entries follow it.
        """
        loaded = self._loaded
        if loaded is None:
            if not self._loading:
                self._restart()
        elif self._installing and not self._claimed:  # the member may still claim it for the earlier Ready
            self._offering = True
            self._owner.wake()
        else:
            if not self._claimed:
                loaded.close()
            self._loaded, self._installing, self._offering = None, 0, False
            self._restart()

    def _restart(self) -> None:
        """Restart from the log's snapshot."""
        self._loading = True
        self._entries.clear()
        self._unapplied.clear()
        self._load()

    def _load(self) -> None:
        self._load_again = False
        self._jobs.snapshot.submit(self._load_snapshot, self._have_loaded)

    def _have_loaded(self, loaded: LoadedSnapshot | Exception | None) -> None:
        if isinstance(loaded, Exception):
            self._load_again = True
            self._load_backoff.failed(self._ticks)
            self.call_failed(loaded)
        elif loaded is None:
            self._owner.order_failed(SharedLogError("the log has lost its snapshot: restore a backup of it"))
        else:
            self._load_backoff.end()
            self._loaded, self._offering, self._claimed = loaded, True, False
            self._owner.wake()

    @property
    def is_saving(self) -> bool:
        return self._saving

    def save_if_due(self) -> None:
        if self._snapshot_due:
            self._saving, self.snapshot_requested = True, False
            self._begun, self._bytes_since = self._applied.index, 0
            self._owner.save_snapshot()

    @property
    def _snapshot_due(self) -> bool:
        if self._saving or self._loading:
            return False
        return self.snapshot_requested or (
            self.role is Role.LEADER
            and self._bytes_since > self.pace.bytes
            and self._bytes_since > self.pace.share * min(self._snapshot_bytes, self._owner.state_bytes())
        )

    def save(self, position: Position, snapshot: StateSnapshot) -> None:
        """Save a snapshot of the state at `position`, and close it. Then trim the log up to the previous one."""
        job = partial(save_snapshot, self._log, position, snapshot)
        self._jobs.snapshot.submit(job, partial(self._have_saved, position))

    def _have_saved(self, position: Position, size_bytes: int | Exception) -> None:
        if isinstance(size_bytes, Exception):
            if isinstance(size_bytes, AwayError):
                self._snapshot_bytes = 0  # try again after `SnapshotPace.bytes` alone
            if not self.ended:
                self._owner.snapshot_failed(size_bytes)
            self._saving_ended(size_bytes)
            return
        if size_bytes:
            self._snapshot_bytes = size_bytes
            self._owner.snapshot_saved(position, size_bytes)
        else:
            self._owner.snapshot_superseded()
        if self._loading:  # the log may have been replaced
            self._saving_ended(None)
            return
        before, self._saved = self._saved, position.index
        self._jobs.snapshot.submit(partial(self._log.trim, before), self._saving_ended)

    def _saving_ended(self, result: Exception | None) -> None:
        self._saving = False
        # Another member has saved a newer snapshot, or the state could not be read. If it is damaged, the node repairs it.
        if not isinstance(result, TrimmedError | StorageError):
            self._have_done(result)

    def snapshot_failed(self) -> None:
        """No snapshot could be taken. The next one is due after the same amount of entries."""
        self._saving, self._bytes_since = False, 0


def _lacks(view: View, position: Position) -> bool:
    """Whether the log has another history at this position. An old or partial view may have none there."""
    index = position.index
    if not index or index < view.trimmed:
        return False
    there = next((batch for batch in view.batches if batch.last >= index), None)
    return there is not None and differs(there, position)
