"""Strict serializability: transactions in the order of their revisions explain all responses and fit real time.

Pure. There are three promises. The replay by revision (timeline.py) explains each transaction, each read and each
unanswered change. No two transactions have the same revision. A request that was sent after a response has at least
that response's revision, and a higher one if it changed something. Only the first promise applies to serializable
reads.
Source: etcd Documentation/learning/api_guarantees.md (KV APIs).
"""

from __future__ import annotations

from typing import Final

from trimaran.api.errors import Compacted
from trimaran_client.data.requests import Get, Txn
from trimaran_testing.sim.history import CallOutcome, History, Moment, Operation
from trimaran_testing.sim.rpc import ops_of
from trimaran_testing.sim.timeline import PLACED, SERIALIZABILITY, Timeline, changes
from trimaran_testing.sim.verdict import Verdict

REAL_TIME: Final = "real time"


def check(timeline: Timeline) -> Verdict:
    verdict = check_real_time(timeline.history)
    verdict.extend([timeline.verdict])
    for each in timeline.history.operations:
        if not isinstance(each.request, Get) or each.error != Compacted.text or each.returned is None:
            continue
        if not each.request.revision or not timeline.was_compacted(each.request.revision + 1, each.returned):
            verdict.add(SERIALIZABILITY, "a read was refused as compacted, but its revision is not", each)
    return verdict


def check_real_time(history: History) -> Verdict:
    """Compare every response with the highest revision of those that had arrived before its request."""
    verdict = Verdict()
    moments: list[tuple[Moment, Operation]] = []
    for operation in history.operations:
        if (
            operation.outcome is CallOutcome.OK
            and isinstance(operation.request, PLACED)
            and operation.returned is not None
        ):
            moments += [(operation.invoked, operation), (operation.returned, operation)]
    moments.sort(key=lambda each: each[0])
    highest: Operation | None = None
    for at, operation in moments:
        if at == operation.returned:
            if highest is None or operation.revision > highest.revision:
                highest = operation
        elif highest is not None and not is_local(operation):
            least = highest.revision + changes(operation)
            if operation.revision < least:
                verdict.add(
                    REAL_TIME, f"revision {operation.revision} is below {least}, the minimum", highest, operation
                )
    return verdict


def is_local(operation: Operation) -> bool:
    """Whether any member may answer it from its own state, which may be old."""
    request = operation.request
    return isinstance(request, Get | Txn) and all(isinstance(op, Get) and op.serializable for op in ops_of(request))
