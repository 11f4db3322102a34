"""Waiting linearizable reads: first for a quorum to confirm a commit index, then for the state to catch up with it.

All reads that wait for a confirmation share one read index request. Times are the member's, in seconds.
Invariant: every callback is called exactly once.
Source: etcd server/etcdserver/v3_server.go, linearizableReadLoop (behaviour).
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from struct import Struct
from typing import Final

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.member.base.core import MemberCore
from trimaran.order import LeaderUnknown, ReadState

#: Reads that may wait concurrently.
READS_MAX = 100_000
#: A read index request without a response is repeated after this time; etcd's readIndexRetryTime.
READ_RETRY_S: Final = 0.5

_CONTEXT: Final = Struct(">QQ")

Done = Callable[[ApiError | None], None]


class Reads:
    """Without `needs_state`, a read ends when it is confirmed. `confirmed_index` is then the index that it would need."""

    def __init__(self, member: MemberCore, first_serial: int, *, needs_state: bool = True) -> None:
        self._member = member
        self._needs_state = needs_state
        self.confirmed_index = 0
        self._serial = first_serial
        self.waiting = 0
        #: Reads that no read index request covers yet.
        self.new: list[Done] = []
        # By context of the read index request: when it was sent, the deadline of its reads, and the reads.
        self._asked: dict[bytes, tuple[float, float, list[Done]]] = {}
        # A heap by the index that must be applied first.
        self._confirmed: list[tuple[int, int, list[Done]]] = []

    def add(self, done: Done) -> None:
        """Call `done` once the state has every write that any member acknowledged before now."""
        if self.waiting >= READS_MAX:
            done(errors.RequestTooManyRequests())
            return
        self.waiting += 1
        self.new.append(done)

    def ask(self) -> None:
        """Send one read index request for all new reads."""
        context = self._ask()
        if context is None:
            if self._asked:
                return
            context = b""  # key for reads that wait for a leader
        reads, self.new = self.new, []
        now = self._member.timers.now
        deadline = self._member.deadline()
        _, earlier_deadline, earlier = self._asked.get(context, (now, deadline, []))
        self._asked[context] = (now, earlier_deadline, earlier + reads)

    def _ask(self) -> bytes | None:
        """Send the request and return its context; None without a leader."""
        self._serial += 1
        context = _CONTEXT.pack(self._member.id, self._serial)
        try:
            self._member.order.read_index(context)
        except LeaderUnknown:
            return None
        return context

    def confirmed(self, state: ReadState) -> None:
        asked = self._asked.pop(state.context, None)
        if asked is None:
            return  # the request was repeated meanwhile
        self.confirmed_index = state.index
        if state.index <= self._member.machine.applied_index or not self._needs_state:
            self._finish(asked[2])
        else:
            self._serial += 1
            heappush(self._confirmed, (state.index, self._serial, asked[2]))

    def dropped(self, context: bytes) -> None:
        """The order has dropped the request: send another one in the next round."""
        asked = self._asked.pop(context, None)
        if asked is not None:
            self.new.extend(asked[2])

    def applied(self, index: int) -> None:
        """The state has applied everything up to `index`."""
        confirmed = self._confirmed
        while confirmed and confirmed[0][0] <= index:
            self._finish(heappop(confirmed)[2])

    def restored(self, index: int) -> None:
        """A snapshot at `index` has replaced the state. Reads above it ask again: the log may have lost their entries."""
        self.applied(index)
        while self._confirmed:
            self.new.extend(heappop(self._confirmed)[2])

    def _finish(self, reads: list[Done], error: ApiError | None = None) -> None:
        self.waiting -= len(reads)
        for done in reads:
            done(error)

    def leader_changed(self) -> None:
        """The old leader may be gone: ask the new one at the next tick."""
        self._asked = {
            context: (float("-inf"), deadline, reads) for context, (_, deadline, reads) in self._asked.items()
        }

    def tick(self, now: float) -> None:
        """Repeat requests without a response, and end reads that timed out."""
        metrics = self._member.metrics
        for context, (asked_at, deadline, reads) in list(self._asked.items()):
            if deadline <= now:
                metrics.slow_read_indexes += 1
                metrics.read_indexes_failed += 1
                del self._asked[context]
                self._finish(reads, errors.Timeout())
            elif now - asked_at >= READ_RETRY_S or (context == b"" and self._member.has_leader):
                if context:  # it was sent, but the response did not arrive in time
                    metrics.slow_read_indexes += 1
                fresh = self._ask()
                if fresh is not None:
                    del self._asked[context]
                    self._asked[fresh] = (now, deadline, reads)

    def queues(self) -> dict[str, tuple[int, int]]:
        """See Member.queues."""
        return {"reads": (self.waiting, READS_MAX)}

    def stop(self, error: ApiError) -> None:
        reads = list(self.new)
        for _, _, asked in self._asked.values():
            reads.extend(asked)
        for _, _, confirmed in self._confirmed:
            reads.extend(confirmed)
        self.new, self._asked, self._confirmed = [], {}, []
        self._finish(reads, error)
