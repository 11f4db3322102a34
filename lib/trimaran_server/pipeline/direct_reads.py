"""Lets the other threads of an embedding program read single keys, without waiting for the member's thread.

After a turn, the member publishes its dictionary of current values, if the pipeline would only look a key up in it. It
withdraws that before it applies an entry or its condition changes. A read counts only if the same publication was in place
before and after its lookup. So it sees whole transactions and every acknowledged write, without a lock.

A reader touches only a list, a dictionary and a counter, which are thread-safe without the GIL too. Attributes of compiled
classes are not, so this module must stay interpreted.
"""

from __future__ import annotations

from itertools import count
from math import inf
from typing import Final

from trimaran.api.wire import lease_of
from trimaran.member.base.activity import SPAN_MIN_S
from trimaran.member.base.condition import Use
from trimaran.member.member import Member
from trimaran.mvcc.values import is_stub
from trimaran_server.pipeline.pipeline import Pipeline

#: One read in this many is declined. Its caller then waits, which gives the member the GIL and a turn.
READS_PER_WAIT: Final = 64


class DirectReads:
    def __init__(self, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._published = pipeline.member.published
        self._attempts, self._served, self._counted = count(1), count(), 0
        self._boot_time = pipeline.member.host.boot_time
        #: From this time on, a key with a lease may be overdue.
        self._next_end = inf

    def publish(self) -> None:
        """Call this at the end of each turn."""
        member, served = self._pipeline.member, next(self._served)
        member.metrics.ranges += served - self._counted
        self._counted = served + 1
        self._next_end = member.overdue_leases.next_end
        if is_observed(self._pipeline) or member.store.values.has_stubs:  # a full cache has to know what is read
            self._published.clear()
        elif not self._published and _has_every_write(member) and member.allows(Use.CALL):
            self._published.append([member.store.index.live])

    def get(self, key: bytes) -> bytes | None:
        """The encoded KeyValue; empty for a missing key. None if the caller must make an ordinary call."""
        before = self._published[:]
        if not (before and key and next(self._attempts) % READS_PER_WAIT):
            return None
        wire = before[0][0].get(key, b"")
        if self._next_end != inf and self._boot_time() >= self._next_end and wire and lease_of(wire):
            return None
        after = self._published[:]
        if not after or after[0] is not before[0] or (wire and is_stub(wire)):
            return None
        next(self._served)
        return wire


def is_observed(pipeline: Pipeline) -> bool:
    """Whether a plugin must see each read."""
    return pipeline.has_plugins or pipeline.member.activity.longer_than_s < SPAN_MIN_S


def _has_every_write(member: Member) -> bool:
    """Any other member, even a learner, may acknowledge a write before this one has applied it."""
    return len(member.machine.members) == 1 and member.is_current and not member.store.is_hiding
