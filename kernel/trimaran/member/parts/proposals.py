"""Waiting proposals: those not yet given to the order, and those that wait for the outcome of their entries.

Owns their limits and deadlines, and raises the alarm when the space quota is reached. A member first
holds a write that does not fit, while its `SpaceMaker` tries to free space.

Every entry delays those behind it in the log. So only a window of clients' requests is in flight, and the others wait here,
where connections take turns. Small and large requests have a window each: a client that sends little stays fast.
Invariant: every callback is called exactly once, unless `forget` has removed it.
Source: etcd server/etcdserver/v3_server.go (processInternalRaftRequestOnce, parseProposeCtxErr), storage/quota.go
(behaviour).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from trimaran.api import errors
from trimaran.api.advice import with_advice
from trimaran.api.errors import ApiError
from trimaran.api.messages import AlarmRequest, AlarmType
from trimaran.member.base.condition import Use
from trimaran.member.base.core import MemberCore
from trimaran.member.base.fair_queue import FairQueue
from trimaran.order import ProposalDropped
from trimaran.state.auth import MEMBER, Who
from trimaran.state.entry import SINCE, Kind, encode_entry
from trimaran.state.machine import ApplyResult
from trimaran.state.times import SKEW_MAX_S
from trimaran.state.token_base import encode_renewal
from trimaran.state.version import FLOOR

#: Proposals that may wait concurrently. Further ones get "too many requests", as in etcd when it is 5,000 entries
#: behind. Small ones of a connection without a queue are accepted up to twice this limit and the next.
PROPOSALS_MAX = 20_000
#: Bytes of proposals that may wait concurrently; the number alone would allow 30 GB. Enough for 42 of the largest. Each
#: is in memory twice until it is written (here, and in the log's tail).
PROPOSAL_BYTES_MAX = 64 * 1024 * 1024
#: No `--max-request-bytes` admits more: an entry that does not fit in a message between members would block the log.
ENTRY_BYTES_MAX = 256 * 1024 * 1024
#: Entries that no client sends. The cluster needs them however low this member's `--max-request-bytes` is.
_INTERNAL: Final = frozenset((Kind.LEADER_ONLY, Kind.LEASE_EXPIRE, Kind.LEASE_CHECKPOINT, Kind.PUBLISH, Kind.ARRIVE))
#: The only entries that are proposed below the floor of cluster versions. They have no size limit either.
_VERSION_STEPS: Final = frozenset((Kind.CLUSTER_VERSION, Kind.DOWNGRADE))
#: The member's own entries that a closed gate stops. Clients' requests all stop there.
_CHANGES_KEYS: Final = frozenset((Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.LEASE_REVOKE, Kind.EXPIRING_PUT))
#: The cost in flight, in the two windows. A request costs its bytes, the overhead, and more for each key that it visits.
#: With a round trip of 80 ms, one member can still write 16,000 small values per second, or 25 MB of large ones.
SMALL_WINDOW_BYTES = 1024 * 1024
LARGE_WINDOW_BYTES = 2 * 1024 * 1024
_OVERHEAD_BYTES: Final = 512
_BYTES_PER_KEY: Final = 32
#: The highest cost of a small request.
_SMALL_BYTES: Final = 16 * 1024
#: With more unsaved records than this, one large request is admitted per tick. A long save would block the log.
_UNSAVED_BYTES_MAX: Final = 8 * 1024 * 1024
_WARNING_INTERVAL_S = 600.0
#: Failed `Undoable` requests whose entries are still expected. Beyond this, the oldest is forgotten.
_LATE_MAX: Final = 4096
_NO_SPACE_ADVICE: Final = (
    "see what fills the store (`trimaran usage`), delete keys or compact, then `trimaran alarm disarm`"
)

Done = Callable[[ApplyResult], None]


class Source(Protocol):
    """A client's call. Calls with the same `connection` share their turns."""

    @property
    def connection(self) -> str: ...

    @property
    def is_abandoned(self) -> bool: ...

    @property
    def is_outdated(self) -> bool: ...

    @property
    def is_in_process(self) -> bool: ...


class SpaceMaker(Protocol):
    def is_responsible(self) -> bool:
        """Whether writes should wait for it."""
        ...

    def make_space(self) -> None:
        """A write is held. Free space, and then call `refuse_held`. Called at each turn until then."""
        ...

    def counted_bytes(self) -> int:
        """The used space that counts against the quota."""
        ...

    def advice(self) -> str:
        """What fills the store, and what to do."""
        ...


class Undoable:
    """A callback for a request that may have to be undone. `applied` gets its outcome even after it has timed out."""

    def __init__(self, done: Done, applied: Done) -> None:
        self._done = done
        self.applied = applied

    def __call__(self, result: ApplyResult) -> None:
        self.applied(result)
        self._done(result)


class _Queued:
    def __init__(self, kind: Kind, body: bytes, done: Done, who: Who, source: Source, cost: int, added: int) -> None:
        self.kind = kind
        self.body = body
        self.done = done
        self.who = who
        self.source = source
        self.cost = cost
        self.added_bytes = added


class _Window:
    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.in_flight = 0
        self.queue: FairQueue[_Queued] = FairQueue()
        #: When one of its requests was last applied.
        self.applied_at = float("-inf")


class Proposals:
    def __init__(self, member: MemberCore, first_serial: int) -> None:
        self._member = member
        self._serial = first_serial
        #: Entries not yet given to the order, by request id, in order of arrival.
        self.entries: dict[int, bytes] = {}
        #: Requests that wait for their outcome, by request id, in order of arrival:
        #: (deadline, bytes, bytes added to the store, cost, window, callback).
        self.pending: dict[int, tuple[float, int, int, int, _Window, Done]] = {}
        #: For requests that have failed, but whose entries may still be applied.
        self.late: dict[int, Done] = {}
        #: Includes the queued requests, which are not pending yet.
        self.pending_bytes = 0
        #: What all of them would add to the store. A request counts here until it ends, however it does.
        self._reserved_bytes = 0
        #: Includes the held requests.
        self.queued = 0
        self.space: SpaceMaker | None = None
        #: Requests that wait for space, in order of arrival. They have reserved none.
        self._held: deque[_Queued] = deque()
        #: Requests of this process that wait for the member's gate to open. Other clients try again instead.
        self._paused: deque[_Queued] = deque()
        self._small, self._large = _Window(SMALL_WINDOW_BYTES), _Window(LARGE_WINDOW_BYTES)
        self.windows = (self._small, self._large)
        #: Requests up to this id no longer count in a window.
        self._released_id = first_serial
        self._may_admit_large = True
        #: How many of this member's proposals have been applied.
        self.applied = 0
        self._alarm_asked = False
        #: The time for new entries. It is read for the first entry of a turn, and at each tick.
        self._second = 0
        self._next_warning_at = 0.0

    def add(
        self,
        kind: Kind,
        body: bytes,
        done: Done,
        added_bytes: int,
        who: Who,
        head: bytes,
        source: Source | None = None,
        keys: int = 0,
    ) -> None:
        """See Member.propose. `head` precedes the body in the entry, and does not count against the size limit.

        A request without a `source` is the member's own, and never waits for a window.
        """
        cost = 0 if source is None else len(body) + _OVERHEAD_BYTES + keys * _BYTES_PER_KEY
        error = self._refusal(kind, body, source, cost)
        if error is None and not self._member.gate.is_open and (source is not None or kind in _CHANGES_KEYS):
            if source is not None:
                self._member.gate.waiting_writes += 1
            if source is not None and source.is_in_process and not self._member.gate.is_refusing:
                self._hold(_Queued(kind, head + body, done, who, source, cost, added_bytes), self._paused)
                return
            error = self._member.gate.error()
        if error is None and added_bytes and (self._held or not self._fits(added_bytes)):
            if self.space is not None and source is not None and self.space.is_responsible():
                self._hold(_Queued(kind, head + body, done, who, source, cost, added_bytes), self._held)
                return
            error = self._quota_refusal(added_bytes)
        if error is not None:
            done(ApplyResult(self._member.store.revision, b"", error))
            return
        body, window = head + body if head else body, self._large if cost > _SMALL_BYTES else self._small
        if source is None or not ((self.queued and len(window.queue)) or self._is_full(window)):
            self._propose(kind, body, done, who, added_bytes, cost, window)
        else:
            self._enqueue(_Queued(kind, body, done, who, source, cost, added_bytes))

    def _enqueue(self, queued: _Queued) -> None:
        window = self._large if queued.cost > _SMALL_BYTES else self._small
        share = min(queued.cost, window.limit)  # otherwise a mass delete would wait for gigabytes of other writes
        window.queue.push(queued.source.connection, share, queued)
        self.queued += 1
        self.pending_bytes += len(queued.body)
        self._reserved_bytes += queued.added_bytes

    def _fits(self, added_bytes: int) -> bool:
        member = self._member
        quota_bytes, wanted_bytes = member.config.quota_bytes, self._reserved_bytes + added_bytes
        is_over = 0 < quota_bytes <= member.used_bytes + wanted_bytes
        if is_over and self.space is not None:
            is_over = quota_bytes <= self.space.counted_bytes() + wanted_bytes
        return not (is_over or self._alarm_asked or member.machine.alarms.no_space)

    def _hold(self, queued: _Queued, place: deque[_Queued]) -> None:
        place.append(queued)
        self.queued += 1
        self.pending_bytes += len(queued.body)
        self._member.host.wake()

    def _take_held(self, place: deque[_Queued] | None = None) -> _Queued:
        queued = (self._held if place is None else place).popleft()
        self.queued -= 1
        self.pending_bytes -= len(queued.body)
        return queued

    def _resume(self) -> None:
        """Writes that wait at the gate go on if it has opened, and end if it refuses them or their callers have gone."""
        gate = self._member.gate
        for _ in range(len(self._paused)):
            queued = self._take_held(self._paused)
            if queued.source.is_abandoned or gate.is_refusing:
                queued.done(ApplyResult(self._member.store.revision, b"", gate.error()))
            elif gate.is_open:
                self._enqueue(queued)
                self._member.host.wake()
            else:
                gate.waiting_writes += 1
                self._hold(queued, self._paused)

    @property
    def held_bytes(self) -> int:
        """What the first held request would add to the store; 0 if there is none."""
        return self._held[0].added_bytes if self._held else 0

    def _admit_held(self) -> None:
        while self._held and (self._fits(self.held_bytes) or self._held[0].source.is_abandoned):
            self._enqueue(self._take_held())
        if self._is_stuck and self.space is not None:
            self.space.make_space()

    @property
    def _is_stuck(self) -> bool:
        """Whether the first held request does not fit, and no entry in flight can change that."""
        return bool(self._held) and not (self._reserved_bytes or self._alarm_asked or self._fits(self.held_bytes))

    def refuse_held(self) -> None:
        """No more space can be freed for the first held request, so it fails if it is stuck."""
        if self._is_stuck:
            queued = self._take_held()
            queued.done(ApplyResult(self._member.store.revision, b"", self._no_space()))

    def _is_full(self, window: _Window) -> bool:
        if window.in_flight >= window.limit:
            return True
        if window is self._small or self._may_admit_large:
            return False
        return self._member.store.batch.record_bytes > _UNSAVED_BYTES_MAX

    def admit(self) -> None:
        """Propose the queued requests that fit now. One whose client has given up is never proposed."""
        if self._held:
            self._admit_held()
        for window in self.windows:
            while len(window.queue) and not self._is_full(window):
                queued = self._dequeue(window)
                if queued.source.is_abandoned:
                    queued.done(ApplyResult(self._member.store.revision, b"", errors.ContextCanceled()))
                elif queued.source.is_outdated:
                    queued.done(ApplyResult(self._member.store.revision, b"", errors.AuthOldRevision()))
                else:
                    self._propose(
                        queued.kind, queued.body, queued.done, queued.who, queued.added_bytes, queued.cost, window
                    )

    def _dequeue(self, window: _Window) -> _Queued:
        queued = window.queue.pop()
        self.queued -= 1
        self.pending_bytes -= len(queued.body)
        self._reserved_bytes -= queued.added_bytes
        return queued

    def release_windows(self) -> None:
        """The requests in flight may be lost, so the queued ones do not wait for them."""
        self._released_id = self._serial
        self._small.in_flight = self._large.in_flight = 0

    def _propose(
        self, kind: Kind, body: bytes, done: Done, who: Who, added_bytes: int, cost: int, window: _Window
    ) -> None:
        member, size = self._member, len(body)
        if cost and member.machine.token_base.is_due:
            # A client's first write after a restore. Its own time has only seconds, and two restores may be closer.
            renewal = encode_renewal(member.host.unix_time())
            self._propose(Kind.TOKEN_BASE, renewal, _ignore, MEMBER, 0, 0, self._small)
        request_id = self._serial = self._serial + 1
        self.pending[request_id] = (member.deadline(), size, added_bytes, cost, window, done)
        self.pending_bytes += size
        self._reserved_bytes += added_bytes
        window.in_flight += cost
        if window is self._large:
            self._may_admit_large = False
        if member.traces is not None:
            member.traces.proposed(request_id)
        if not self.entries:
            self._second = self._read_clock()
        self.entries[request_id] = encode_entry(
            kind,
            request_id,
            body,
            user=who.user.encode(),
            auth_revision=who.revision,
            second=self._second,
        )
        member.host.wake()

    def _read_clock(self) -> int:
        """The time for an entry."""
        member = self._member
        second, last = member.host.unix_time_s(), member.machine.times.last
        if second < last - SKEW_MAX_S and member.timers.now >= self._next_warning_at:
            self._next_warning_at = member.timers.now + _WARNING_INTERVAL_S
            member.host.warn(
                "clock_behind_revisions",
                seconds=last - second,
                next_step="check the clocks of all members: new revisions get a time in the future (docs/undo.md)",
            )
        return second

    def _refusal(self, kind: Kind, body: bytes, source: Source | None, cost: int) -> ApiError | None:
        member = self._member
        error = member.refusal(Use.OWN_WRITE if source is None else Use.WRITE)
        if error is not None:
            return error
        version = member.machine.version
        if version.is_below_floor and kind not in _VERSION_STEPS:
            return errors.below_floor(str(version.current), str(FLOOR))
        if kind in SINCE and not version.allows(kind):
            return errors.not_before(kind.name, str(SINCE[kind]), str(version.current))
        is_full = len(self.pending) + self.queued >= PROPOSALS_MAX or self.pending_bytes >= PROPOSAL_BYTES_MAX
        if is_full and not self._is_modest(source, cost):
            return errors.RequestTooManyRequests()
        size = len(body)
        if size > ENTRY_BYTES_MAX or (
            size > member.config.max_request_bytes and kind not in _INTERNAL | _VERSION_STEPS
        ):
            return errors.RequestTooLarge()
        return None

    def _quota_refusal(self, added_bytes: int) -> ApiError | None:
        member = self._member
        if self.space is not None and member.machine.alarms.no_space and member.is_leader:
            return self._no_space()  # apply would refuse it without advice. A follower may not know of a disarm yet
        if member.config.quota_bytes > 0:
            free_bytes = member.config.quota_bytes - member.used_bytes
            if added_bytes >= free_bytes:
                return self._no_space()
            if added_bytes + self._reserved_bytes >= free_bytes:  # no alarm: the waiting requests may yet fail
                return errors.RequestTooManyRequests()
        return None

    def _is_modest(self, source: Source | None, cost: int) -> bool:
        """Whether the queues of others have filled the limits. They must not shut out this request."""
        is_small = source is None or (cost <= _SMALL_BYTES and not self._small.queue.has(source.connection))
        fits = len(self.pending) + self.queued < 2 * PROPOSALS_MAX and self.pending_bytes < 2 * PROPOSAL_BYTES_MAX
        return is_small and fits and self.queued > 0

    def _no_space(self) -> ApiError:
        self._raise_quota_alarm()
        advice = "" if self.space is None else self.space.advice()
        return errors.NoSpace(with_advice(errors.NoSpace.text, advice))

    def _raise_quota_alarm(self) -> None:
        member = self._member
        if self._alarm_asked or member.machine.alarms.no_space:
            return
        self._alarm_asked = True
        member.machine.alarms.is_manual = False  # of a request that has failed
        member.host.warn(
            "no_space",
            used_bytes=member.used_bytes,
            quota_bytes=member.config.quota_bytes,
            next_step=_NO_SPACE_ADVICE if self.space is None else self.space.advice(),
        )

        def raised(_: ApplyResult) -> None:
            self._alarm_asked = False

        request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member.id, alarm=AlarmType.NOSPACE)
        self.add(Kind.ALARM, request.SerializeToString(), raised, 0, MEMBER, b"")

    def expect(self, size_bytes: int, done: Done) -> int:
        """A new request id. Calls `done` with the outcome once an entry with this id is applied, or with a Timeout."""
        self._serial += 1
        self.pending[self._serial] = (self._member.deadline(), size_bytes, 0, 0, self._small, done)
        self.pending_bytes += size_bytes
        return self._serial

    def forget(self, request_id: int) -> None:
        """Drop a request without calling its `done`."""
        if request_id in self.pending:
            self._remove(request_id)

    def expects(self, request_id: int) -> bool:
        return request_id in self.pending or request_id in self.late

    def settle(self, request_id: int) -> Done | None:
        """An entry was applied. If it is a pending request, the caller must call the result with its outcome."""
        if request_id not in self.pending:
            return self.late.pop(request_id, None)
        added_bytes, window, done = self._remove(request_id)
        self._member.used_bytes += added_bytes
        self.applied += 1
        window.applied_at = self._member.timers.now
        if self.queued:
            self._member.host.wake()
        return done

    def _remove(self, request_id: int) -> tuple[int, _Window, Done]:
        _, size, added_bytes, cost, window, done = self.pending.pop(request_id)
        self.pending_bytes -= size
        self._reserved_bytes -= added_bytes
        if request_id > self._released_id:
            window.in_flight -= cost
        return added_bytes, window, done

    def hand_over(self) -> None:
        """Give the waiting entries to the order. Without a leader, or a link to it, they stay here until their timeout."""
        member = self._member
        receiver = member.order.forwards_to
        if receiver and receiver not in member.linked_since:
            return  # a forwarded proposal would be lost
        try:
            member.order.propose(list(self.entries.values()))
        except ProposalDropped:
            return
        self.entries.clear()

    def tick(self, now: float) -> None:
        """End requests that timed out. Deadlines are in order of arrival.

        Queued requests have no deadline while their window moves. They time out with a request that has blocked it.
        """
        self._may_admit_large = True
        if self._paused:
            self._resume()
        if self.entries:  # they wait for a leader
            self._second = self._read_clock()
        timed_out = []
        for request_id, (deadline, _, _, cost, window, done) in self.pending.items():
            if deadline > now:
                break
            timed_out.append((request_id, cost, window, done, deadline))
        member = self._member
        for request_id, cost, window, done, deadline in timed_out:
            if request_id not in self.pending:
                continue  # the callback of an earlier one has stopped the member
            self.forget(request_id)
            if self.entries.pop(request_id, None) is None:
                self._expect_late(request_id, done)
            member.metrics.proposals_failed += 1
            if member.traces is not None:
                member.traces.forget(request_id)
            began = deadline - member.config.request_timeout_s
            error = self._timeout(began)
            done(ApplyResult(member.store.revision, b"", error))
            if cost and window.applied_at <= began:
                member.metrics.proposals_failed += len(window.queue)
                self._end_queued(window, error)

    def _expect_late(self, request_id: int, done: Done) -> None:
        if isinstance(done, Undoable):
            self.late[request_id] = done.applied
            if len(self.late) > _LATE_MAX:
                del self.late[next(iter(self.late))]

    @property
    def has_undoable(self) -> bool:
        """Whether an `Undoable` request is pending."""
        return any(isinstance(each[-1], Undoable) for each in self.pending.values())

    def _end_queued(self, window: _Window, error: ApiError) -> None:
        for queued in [self._dequeue(window) for _ in range(len(window.queue))]:
            queued.done(ApplyResult(self._member.store.revision, b"", error))

    def _timeout(self, began: float) -> ApiError:
        """The most likely reason why a request that began at this time got no response."""
        member = self._member
        if began <= member.leader_lost_at:
            return errors.TimeoutDueToLeaderFail()
        receiver = member.order.forwards_to
        if receiver and receiver not in member.linked_since:
            return errors.TimeoutDueToConnectionLost()
        return errors.Timeout()

    def queues(self) -> dict[str, tuple[int, int]]:
        """See Member.queues."""
        return {
            "proposals": (len(self.pending) + self.queued, PROPOSALS_MAX),
            "proposal_bytes": (self.pending_bytes, PROPOSAL_BYTES_MAX),
        }

    def stop(self, error: ApiError) -> None:
        for place in (self._held, self._paused):
            while place:
                self._enqueue(self._take_held(place))
        self._end_queued(self._small, error)
        self._end_queued(self._large, error)
        pending, self.pending, self.pending_bytes, self._reserved_bytes = self.pending, {}, 0, 0
        self.entries.clear()
        self.release_windows()
        for request_id, (_, _, _, _, _, done) in pending.items():
            self._expect_late(request_id, done)
            done(ApplyResult(self._member.store.revision, b"", error))


def _ignore(_: ApplyResult) -> None:
    """If the entry fails, the state machine takes the time of the next write."""
