"""The promises about leases, as clients see them: not ended too early, ended in time, and removed with their keys.

Pure. Time is the record's. A lease lives for its TTL after the call that last kept it alive (the grant, or a renewal
that was answered with a TTL), because the member may have started to count then. The maximum time is limited only if
there are no faults, because each new leader starts to count again.
Source: etcd Documentation/learning/api_guarantees.md (Lease APIs); issues 14253, 15247, 20813.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from trimaran_client.data.requests import Delete, Get, Put, Txn
from trimaran_client.data.values import EventKind, LeaseGrant
from trimaran_testing.sim.history import CallOutcome, Operation
from trimaran_testing.sim.rpc import Grant, KeepAlive, Revoke, keys_of, ops_of
from trimaran_testing.sim.serializability import is_local
from trimaran_testing.sim.timeline import Timeline, changes, shown
from trimaran_testing.sim.verdict import Verdict

ALIVE: Final = "lease: alive"
ENDED: Final = "lease: ended"
REVOKED: Final = "lease: revoked"
#: The maximum relative error of clocks.
DRIFT: Final = 0.05
#: The additional tolerance: ticks of a clock, and the time to write the log.
TICKS_US: Final = 300_000
#: The time after the last fault within which a leader is elected, which restarts all leases.
ELECTED_US: Final = 6_000_000
#: The maximum time from the end of a lease until its keys are deleted for all clients.
ENDED_US: Final = 2_000_000


@dataclass(slots=True)
class _Lease:
    id: int
    kept: list[Operation] = field(default_factory=list)
    """Calls answered with a TTL: the lease existed at the time of the call, or later."""
    tried: list[Operation] = field(default_factory=list)
    """All calls that may have kept it alive, answered or not."""
    revoked: list[Operation] = field(default_factory=list)
    """Revocations, except those that certainly failed."""


def check(timeline: Timeline, *, drift: float = DRIFT) -> Verdict:
    verdict = Verdict()
    leases = _leases(timeline)
    ends = _ends(timeline)
    reads = [
        each for each in timeline.history.operations if _is_fresh(each) and any(kv.lease for kv in shown(each.result))
    ]
    for lease in leases.values():
        _check_alive(lease, ends.get(lease.id, ()), timeline, drift, verdict)
        _check_renewals(lease, verdict)
        _check_ended(lease, reads, timeline, drift, verdict)
    return verdict


def _check_alive(lease: _Lease, ends: Iterable[int], timeline: Timeline, drift: float, verdict: Verdict) -> None:
    """None of its keys was deleted by the lease's end before its time was over."""
    for revision in ends:
        seen = timeline.seen_at.get(revision)
        if seen is None or any(each.invoked < seen for each in lease.revoked):
            continue
        for kept in lease.kept:
            lives_to_us = kept.invoked.at_us + _ttl_us(kept) * (1 - drift) - TICKS_US
            if kept.invoked < seen and seen.at_us < lives_to_us:
                text = f"lease {lease.id} had ended by revision {revision}, seen at {seen.at_us / 1e6:.6f}"
                verdict.add(ALIVE, text, f"before its time, which was {lives_to_us / 1e6:.6f} at least", kept)
                return


def _check_renewals(lease: _Lease, verdict: Verdict) -> None:
    """After an acknowledged revocation, no renewal succeeds."""
    for revoked in lease.revoked:
        end = revoked.returned if revoked.outcome is CallOutcome.OK else None
        for kept in lease.kept:
            if end is not None and isinstance(kept.request, KeepAlive) and end < kept.invoked:
                verdict.add(REVOKED, f"lease {lease.id} was renewed after its revocation", revoked, kept)
                return


def _check_ended(lease: _Lease, reads: Iterable[Operation], timeline: Timeline, drift: float, verdict: Verdict) -> None:
    """Without faults it ends in time, and its keys with it; after a revocation, they are deleted immediately."""
    revoked = min(
        (each.returned for each in lease.revoked if each.outcome is CallOutcome.OK and each.returned), default=None
    )
    limit = _last_limit(lease, timeline, drift)
    for read in reads:
        if not any(kv.lease == lease.id for kv in shown(read.result)):
            continue
        if revoked is not None and revoked < read.invoked:
            verdict.add(REVOKED, f"a key of lease {lease.id} still existed after its revocation", read)
            return
        if limit is not None and read.invoked.at_us > limit:
            verdict.add(ENDED, f"a key of lease {lease.id} outlived it: its limit was {limit / 1e6:.6f}", read)
            return


def _last_limit(lease: _Lease, timeline: Timeline, drift: float) -> float | None:
    """The latest time at which it must have ended, in microseconds; None if unknown."""
    calm = timeline.history.calm
    ttl_us = max(map(_ttl_us, lease.kept), default=0)
    if calm is None or not ttl_us:
        return None
    counted_us = calm.at_us + ELECTED_US
    for each in lease.tried:
        if each.returned is None:
            return None
        counted_us = max(counted_us, each.returned.at_us)
    return counted_us + ttl_us * (1 + drift) + ENDED_US


def _leases(timeline: Timeline) -> Mapping[int, _Lease]:
    """By id. Ids that were granted twice are left out, because they prove nothing."""
    leases: dict[int, _Lease] = {}
    granted: dict[int, int] = defaultdict(int)
    for operation in timeline.history.operations:
        request, result = operation.request, operation.result
        if operation.outcome is CallOutcome.FAILED or not isinstance(request, Grant | KeepAlive | Revoke):
            continue
        number = result.id if isinstance(result, LeaseGrant) else request.id
        lease = leases.setdefault(number, _Lease(number))
        if isinstance(request, Revoke):
            lease.revoked.append(operation)
            continue
        granted[number] += isinstance(request, Grant)
        lease.tried.append(operation)
        if isinstance(result, LeaseGrant) and result.ttl_s > 0:
            lease.kept.append(operation)
    return {number: lease for number, lease in leases.items() if number and granted[number] == 1}


def _ends(timeline: Timeline) -> Mapping[int, list[int]]:
    """By lease, the revisions at which its keys were deleted and no client's request can be the cause."""
    writers = {
        each.revision for each in timeline.history.operations if each.outcome is CallOutcome.OK and changes(each)
    }
    found: dict[int, list[int]] = defaultdict(list)
    for revision, events in timeline.events.items():
        if revision in writers:
            continue
        for event in events.values():
            if event.kind is EventKind.DELETE and event.prev_kv is not None and event.prev_kv.lease:
                if not _may_be_a_deletion(timeline, revision, event.kv.key):
                    found[event.prev_kv.lease].append(revision)
                break
    return found


def _may_be_a_deletion(timeline: Timeline, revision: int, key: bytes) -> bool:
    seen = timeline.seen_at.get(revision)
    for operation in timeline.history.operations:
        if operation.outcome is not CallOutcome.UNKNOWN or seen is None or operation.invoked > seen:
            continue
        if any(isinstance(op, Delete) and key in keys_of(op) for op in ops_of(operation.request)):
            return True
    return False


def _is_fresh(operation: Operation) -> bool:
    """Whether it shows the state at a moment between its call and its return."""
    request = operation.request
    if operation.outcome is not CallOutcome.OK or is_local(operation):
        return False
    if isinstance(request, Get):
        return not request.revision
    return isinstance(request, Txn | Put | Delete)


def _ttl_us(operation: Operation) -> int:
    assert isinstance(operation.result, LeaseGrant)
    return operation.result.ttl_s * 1_000_000
