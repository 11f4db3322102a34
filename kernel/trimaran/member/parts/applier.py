"""Applies committed entries, in slices: the state changes, then watchers get the events, then clients their responses.

A slice may end inside an entry or its events, so that no entry delays heartbeats and renewals. Readers then see the state
before that entry. The runtime continues from its loop (`Member.background`).
Invariant: at the end of a slice, the order knows exactly which entries the machine has applied.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Final

from trimaran.api import errors
from trimaran.member.base.condition import Use
from trimaran.member.base.core import MemberCore
from trimaran.member.base.request_trace import APPLY
from trimaran.member.parts.lease_expiry import LeaseExpiry
from trimaran.member.parts.proposals import Proposals
from trimaran.member.parts.reads import Reads
from trimaran.metrics.member import SLOW_APPLY_S
from trimaran.mvcc.pace import KEYS_PER_DISK_READ
from trimaran.mvcc.watch import WatchHub
from trimaran.order import Entry, EntryKind
from trimaran.state.entry import request_id_of
from trimaran.state.machine import ApplyResult

#: The work of a short entry, in keys visited.
_KEYS_PER_ENTRY: Final = 10
#: With more than this waiting behind a paused entry, the member accepts no further entries.
BACKLOG_ENTRIES_MAX = 20_000
BACKLOG_BYTES_MAX = 64 * 1024 * 1024


class Applier:
    """`backlog` has the committed entries that are not applied yet, including a paused one."""

    def __init__(
        self,
        member: MemberCore,
        hub: WatchHub,
        proposals: Proposals,
        reads: Reads,
        leases: LeaseExpiry,
        apply_config: Callable[[Entry], ApplyResult],
        auth_changed: Callable[[Sequence[str | None]], None],
    ) -> None:
        self._member = member
        self._hub = hub
        self._proposals = proposals
        self._reads = reads
        self._leases, self._lease_timers = leases, leases.timers
        self._apply_config = apply_config
        self._auth_changed = auth_changed
        self.backlog: deque[Entry] = deque()
        self._paused: Iterator[None] | None = None
        #: Applied requests that no longer wait as proposals, until they get their response.
        self._finished: deque[tuple[Callable[[ApplyResult], None], ApplyResult]] = deque()
        # See `caught_up_with`.
        self._caught_up_with = self._marked_at = member.timers.now
        self._marked_index = 0

    @property
    def is_paused(self) -> bool:
        return self._paused is not None

    @property
    def is_busy(self) -> bool:
        return self._paused is not None or bool(self.backlog)

    @property
    def is_backlogged(self) -> bool:
        """Whether entries arrive faster than they are applied."""
        if self._paused is None:
            return False
        backlog = self.backlog
        return len(backlog) > BACKLOG_ENTRIES_MAX or sum([len(entry.data) for entry in backlog]) > BACKLOG_BYTES_MAX

    @property
    def last_index(self) -> int:
        """The last entry that the order has handed over."""
        return self.backlog[-1].index if self.backlog else self._member.machine.applied_index

    def caught_up_with(self, now: float) -> float:
        """The latest time for which all entries that had arrived by then are applied. Call it at every tick."""
        if not self.backlog:
            self._caught_up_with = self._marked_at = now
            self._marked_index = 0
        elif self._member.machine.applied_index >= self._marked_index:
            self._caught_up_with, self._marked_at, self._marked_index = self._marked_at, now, self.last_index
        return self._caught_up_with

    def run(self) -> None:
        """Apply one slice. Raises EntryError, or the error of a failed read."""
        member = self._member
        if not member.allows(Use.STATE):
            self.abandon()
            return
        member.published.clear()
        slices = self._apply_backlog() if self._paused is None else self._paused
        self._paused = None
        member.machine.pace.begin_slice()
        began = member.host.stopwatch()
        try:
            for _ in slices:
                self._paused = slices
                break
        except BaseException as error:
            member.fail(error)
            self.abandon()
            raise
        ended = member.activity.stopwatch()
        member.activity.ran("applying entries", began, ended)
        if ended - began > SLOW_APPLY_S:
            member.metrics.slow_applies += 1
        if not self._hub.is_publishing:
            self.respond()
            self._reads.applied(member.machine.applied_index)

    def respond(self) -> None:
        finished = self._finished
        while finished:
            done, outcome = finished.popleft()
            done(outcome)

    def abandon(self) -> None:
        """The state must not be used any more. A repair gets the entries from the log again."""
        self.backlog.clear()
        self._paused = None
        while self._finished:
            done, outcome = self._finished.popleft()
            done(ApplyResult(outcome.revision, b"", errors.TimeoutDueToLeaderFail()))

    def _apply_backlog(self) -> Generator[None, None, None]:
        member, backlog = self._member, self.backlog
        machine, proposals, metrics = member.machine, self._proposals, member.metrics
        stopwatch, pace = member.activity.stopwatch, machine.pace
        applied: list[Entry] = []
        misses, began, auth_seen = metrics.value_misses, stopwatch(), machine.auth.changed
        while backlog:
            entry, is_long = backlog[0], False
            if member.traces is not None:
                member.traces.enter(APPLY, (entry,))
            begun: ApplyResult | Generator[None, None, ApplyResult]
            if entry.kind is EntryKind.CONFIG:
                if member.order.consensus is not None and member.order.consensus.installing is not None:
                    backlog.clear()  # the consensus already has the newer configuration of a snapshot, which replaces them
                    break
                begun = self._apply_config(entry)
            else:
                is_waiting = bool(proposals.pending) or bool(proposals.late)
                answered = is_waiting and bool(entry.data) and proposals.expects(request_id_of(entry.data))
                begun = machine.begin(entry.index, entry.term, entry.data, answered)
            while not isinstance(begun, ApplyResult):
                try:
                    next(begun)
                except StopIteration as end:
                    begun = end.value
                else:
                    paused_at, is_long = stopwatch(), True
                    yield from self._conclude(applied)
                    applied = []
                    yield
                    began += stopwatch() - paused_at
            applied.append(backlog.popleft())
            if proposals.pending or proposals.late:
                done, ended = proposals.settle(begun.request_id), stopwatch()
                begun.apply_s, began = ended - began, ended
                if done is not None:
                    self._finished.append((done, begun))
            if machine.auth.changed != auth_seen:
                # A user who loses access to a key still gets its events up to this entry, and none after it.
                auth_seen = machine.auth.changed
                self._hub.publish(machine.take_changes())
                self._auth_changed(machine.auth.take_dead_tokens())
            cost = _KEYS_PER_ENTRY
            if metrics.value_misses != misses:
                cost, misses = (metrics.value_misses - misses) * KEYS_PER_DISK_READ, metrics.value_misses
            if (pace.ends_slice(cost) or is_long) and backlog:
                yield from self._conclude(applied)
                applied = []
                yield
                began = stopwatch()
        yield from self._conclude(applied)
        if backlog:  # they have arrived while events were being delivered
            member.host.wake()

    def _conclude(self, entries: Sequence[Entry]) -> Generator[None, None, None]:
        """Tell the order and the watchers of entries that have been applied."""
        if not entries:
            return
        member, machine = self._member, self._member.machine
        member.order.applied_to(entries[-1].index)
        if member.on_applied is not None:
            member.on_applied(entries)
        if not self._lease_timers.primary and member.is_leader:
            self._leases.take_over()
        changes = machine.take_changes()
        if changes:
            yield from self._hub.publish_slices(changes, machine.pace)
        if member.traces is not None:
            member.traces.applied(entries)
