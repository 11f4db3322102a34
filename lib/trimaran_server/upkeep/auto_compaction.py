"""Auto-compaction: the leader regularly compacts history older than a given time or number of revisions.

Owns when to compact and up to which revision. The compaction goes through the log like a client's.
Source: etcd server/etcdserver/api/v3compactor (behaviour: the intervals of an hour, a tenth of the period, five
minutes).
"""

from __future__ import annotations

from collections import deque
from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from trimaran.api.errors import Compacted, LeaderChanged
from trimaran.api.messages import CompactionRequest
from trimaran.member.base.config import AutoCompactionMode
from trimaran.member.base.steps import Steps, run
from trimaran.member.duties.progress import NOTHING
from trimaran.member.waits import later
from trimaran.state.entry import Kind
from trimaran.state.machine import ApplyResult
from trimaran_server.upkeep.history_age import Sample, revision_older_than, with_start
from trimaran_server.upkeep.schedule import Schedule, once_led

if TYPE_CHECKING:
    from trimaran.member.member import Member

_HOUR_S = 3600.0
#: Interval of checks when compacting by revision; etcd's revInterval.
_REVISION_INTERVAL_S = 300.0
#: How long a compaction of an embedded store waits for watches to resume after a takeover, and then to catch up.
_RESUME_S = 2.0
_CATCH_UP_S = 1.0


def start(member: Member, schedule: Schedule | None = None) -> None:
    """Start the timer if the configuration asks for auto-compaction. It runs as long as the member."""
    config = member.config
    if config.auto_compaction_retention <= 0:
        return
    if config.auto_compaction_mode is AutoCompactionMode.REVISION:
        begin = ByRevision(member, int(config.auto_compaction_retention)).check
    else:
        begin = Periodic(member, config.auto_compaction_retention, schedule).begin
    may_run_briefly = config.is_embedded and (member.is_alone or member.order.consensus is None)
    if may_run_briefly:  # it may end before the first tick, which `once_led` would wait for
        member.propose(*NOTHING, lambda _: once_led(member, begin))
    else:
        once_led(member, begin)


class ByRevision:
    """At the start and every five minutes, keep the newest `retention` revisions."""

    def __init__(self, member: Member, retention: int) -> None:
        self._member = member
        self._retention = retention

    def schedule(self) -> None:
        self._member.timers.call_after(_REVISION_INTERVAL_S, self.check)

    def check(self) -> None:
        revision = self._member.store.revision - self._retention
        if revision > max(0, self._member.store.compact_revision) and self._member.is_leader:
            run(compact(self._member, revision))
        self.schedule()


class Periodic:
    """Keep `retention_s` of history: compact at the revision of that time ago, at most once an hour.

    Once the member has run for that long, it knows this revision by its monotonic clock. Until then, it uses stored times.
    """

    def __init__(self, member: Member, retention_s: float, schedule: Schedule | None = None) -> None:
        self._retention_s = retention_s
        self._schedule = schedule or Schedule(member)
        self._member = member
        self._period_s = min(retention_s, _HOUR_S)
        self._look_s = self._period_s / 10
        #: The number of checks that span the retention. Dividing by `_look_s` could give slightly more than ten.
        self._looks = ceil(10 * (retention_s / self._period_s))
        self._revisions: deque[int] = deque(maxlen=self._looks + 1)
        self._next_at = member.timers.now

    def begin(self) -> None:
        self._schedule.starts = with_start(self._schedule.starts, self._now(), self._retention_s)
        self._schedule.save()
        self._look()

    def _now(self) -> Sample:
        return Sample(self._member.host.unix_time_s(), self._member.store.revision)

    def _expired_revision(self) -> int:
        if len(self._revisions) >= self._looks:
            return self._revisions[0]
        return revision_older_than(self._retention_s, self._now(), self._member.machine.times, self._schedule.starts)

    def schedule(self) -> None:
        self._revisions.append(self._member.store.revision)
        self._member.timers.call_after(self._look_s, self._look)

    def _look(self) -> None:
        now = self._member.timers.now
        # Half an interval of tolerance: timers fire on ticks, so the tenth check may come one tick early.
        due = now >= self._next_at - self._look_s / 2
        revision = self._expired_revision() if due and self._member.is_leader else 0
        if revision > max(1, self._member.store.compact_revision):
            run(self._compact(revision, now))
        self.schedule()

    def _compact(self, revision: int, asked_at: float) -> Steps:
        """Compact up to the revision. After a failure, the next check tries again."""
        outcome = yield from compact(self._member, revision)
        if outcome.error is None or isinstance(outcome.error, Compacted):
            self._next_at = asked_at + self._period_s


def compact(member: Member, revision: int) -> Steps:
    """Propose a compaction at `revision`. Returns the ApplyResult."""
    if member.config.is_embedded:
        yield from _spare_watches(member)
    if not member.is_leader:
        return ApplyResult(member.store.revision, b"", LeaderChanged())
    request = CompactionRequest(revision=revision).SerializeToString()
    return (yield partial(member.leader_requests.propose, Kind.COMPACT, request))


def awaits_watches(member: Member) -> bool:
    return member.config.has_earlier_clients and member.timers.now < member.leader_since + _RESUME_S


def _spare_watches(member: Member) -> Steps:
    while awaits_watches(member):
        yield later(member, 0.0)
    deadline = member.timers.now + _CATCH_UP_S
    while member.hub.behind and member.timers.now < deadline:
        yield member.next_turn
    if member.hub.position_reports:
        member.hub.report_positions()
        # Responses are flushed before the entry is written: the process may be killed before it applies that.
        yield member.next_turn
