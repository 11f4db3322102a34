"""Waiting proposals: those not yet given to the order, and those that wait for the outcome of their entries.

Owns their limits and deadlines, and raises the alarm when the space quota is reached.
Invariant: every callback is called exactly once, unless `forget` has removed it.
Source: etcd server/etcdserver/v3_server.go (processInternalRaftRequestOnce, parseProposeCtxErr), storage/quota.go
(behaviour).
"""

from __future__ import annotations

from collections.abc import Callable

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.messages import AlarmRequest, AlarmType
from trimaran.member.core import MemberCore
from trimaran.order import ProposalDropped
from trimaran.state.auth import MEMBER, Who
from trimaran.state.entry import SINCE, Kind, encode_entry
from trimaran.state.machine import ApplyResult
from trimaran.state.times import SKEW_MAX_S

#: Proposals that may wait concurrently. Further ones get "too many requests", as in etcd when it is 5,000 entries
#: behind. The limit is higher here because one turn may bring the requests of hundreds of connections.
PROPOSALS_MAX = 20_000
#: Bytes of proposals that may wait concurrently; the number alone would allow 30 GB. Enough for 42 of the largest. Each
#: is in memory twice until it is written (here, and in the log's tail).
PROPOSAL_BYTES_MAX = 64 * 1024 * 1024
_WARNING_INTERVAL_S = 600.0

Done = Callable[[ApplyResult], None]


class Proposals:
    def __init__(self, member: MemberCore, first_serial: int) -> None:
        self._member = member
        self._serial = first_serial
        #: Entries not yet given to the order, by request id, in order of arrival.
        self.entries: dict[int, bytes] = {}
        #: Requests that wait for their outcome, by request id, in order of arrival: (deadline, bytes, callback).
        self.pending: dict[int, tuple[float, int, Done]] = {}
        self.pending_bytes = 0
        #: How many of this member's proposals have been applied.
        self.applied = 0
        self._alarm_asked = False
        #: The time for new entries. It is read for the first entry of a turn, and at each tick.
        self._second = 0
        self._next_warning_at = 0.0

    def add(self, kind: Kind, body: bytes, done: Done, added_bytes: int, who: Who, head: bytes) -> None:
        """See Member.propose. `head` precedes the body in the entry, and does not count against the size limit."""
        member = self._member
        error = self._refusal(kind, body, added_bytes)
        if error is not None:
            done(ApplyResult(member.store.revision, b"", error))
            return
        request_id = self.expect(len(body), done)
        if member.traces is not None:
            member.traces.proposed(request_id)
        if not self.entries:
            self._second = self._read_clock()
        self.entries[request_id] = encode_entry(
            kind,
            request_id,
            head + body if head else body,
            user=who.user.encode(),
            auth_revision=who.revision,
            second=self._second,
        )
        member.host.wake()

    def _read_clock(self) -> int:
        """The time for an entry; 0 if the cluster's version has no times."""
        member = self._member
        if not member.machine.version.is_timed:
            return 0
        second, last = member.host.unix_time_s(), member.machine.times.last
        if second < last - SKEW_MAX_S and member.timers.now >= self._next_warning_at:
            self._next_warning_at = member.timers.now + _WARNING_INTERVAL_S
            member.host.warn(
                "clock_behind_revisions",
                seconds=last - second,
                next_step="check the clocks of all members: new revisions get a time in the future (docs/undo.md)",
            )
        return second

    def _refusal(self, kind: Kind, body: bytes, added_bytes: int) -> ApiError | None:
        member = self._member
        if member.stopped is not None:
            return member.stopped
        if kind in SINCE and not member.machine.version.allows(kind):
            return errors.not_before(kind.name, str(SINCE[kind]), str(member.machine.version.current))
        if len(self.pending) >= PROPOSALS_MAX or self.pending_bytes >= PROPOSAL_BYTES_MAX:
            return errors.RequestTooManyRequests()
        if len(body) > member.config.max_request_bytes:
            return errors.RequestTooLarge()
        if added_bytes and not member.reserve(added_bytes):
            self._raise_quota_alarm()
            return errors.NoSpace()
        return None

    def _raise_quota_alarm(self) -> None:
        member = self._member
        if self._alarm_asked or member.machine.alarms.no_space:
            return
        self._alarm_asked = True
        member.host.warn(
            "no_space",
            used_bytes=member.used_bytes,
            quota_bytes=member.config.quota_bytes,
            next_step="see what fills the store (`trimaran usage`), delete keys or compact, then `trimaran alarm disarm`",
        )

        def raised(_: ApplyResult) -> None:
            self._alarm_asked = False

        request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member.id, alarm=AlarmType.NOSPACE)
        self.add(Kind.ALARM, request.SerializeToString(), raised, 0, MEMBER, b"")

    def expect(self, size_bytes: int, done: Done) -> int:
        """A new request id. Calls `done` with the outcome once an entry with this id is applied, or with a Timeout."""
        self._serial += 1
        self.pending[self._serial] = (self._member.deadline(), size_bytes, done)
        self.pending_bytes += size_bytes
        return self._serial

    def forget(self, request_id: int) -> None:
        """Drop a request that was never proposed, without calling its `done`."""
        pending = self.pending.pop(request_id, None)
        if pending is not None:
            self.pending_bytes -= pending[1]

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
        """End requests that timed out. Deadlines are in order of arrival."""
        if self.entries:  # they wait for a leader
            self._second = self._read_clock()
        timed_out = []
        for request_id, (deadline, size, done) in self.pending.items():
            if deadline > now:
                break
            timed_out.append((request_id, size, done, deadline))
        member = self._member
        for request_id, size, done, deadline in timed_out:
            if self.pending.pop(request_id, None) is None:
                continue  # the callback of an earlier one has stopped the member
            self.pending_bytes -= size
            self.entries.pop(request_id, None)
            member.metrics.proposals_failed += 1
            if member.traces is not None:
                member.traces.forget(request_id)
            done(ApplyResult(member.store.revision, b"", self._timeout(deadline - member.config.request_timeout_s)))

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
            "proposals": (len(self.pending), PROPOSALS_MAX),
            "proposal_bytes": (self.pending_bytes, PROPOSAL_BYTES_MAX),
        }

    def stop(self, error: ApiError) -> None:
        pending, self.pending, self.pending_bytes = self.pending, {}, 0
        self.entries.clear()
        for _, _, done in pending.values():
            done(ApplyResult(self._member.store.revision, b"", error))
