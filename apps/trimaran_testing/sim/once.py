"""At most once: an acknowledged write is in the history once, an unknown one at most once, a refused one never.

Pure. Identifies writes by their values, so it checks only values that a single operation writes to the key. It uses
only what was shown: every KeyValue in a response or an event tells the revision at which its value was written.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from trimaran_client.data.requests import Put, encode_key
from trimaran_testing.sim.history import CallOutcome, History, Operation
from trimaran_testing.sim.rpc import ops_of
from trimaran_testing.sim.timeline import all_shown, changes
from trimaran_testing.sim.verdict import Verdict

INVARIANT: Final = "at most once"


def check(history: History) -> Verdict:
    verdict = Verdict()
    writers: dict[tuple[bytes, bytes], list[Operation]] = defaultdict(list)
    for operation in history.operations:
        for op in ops_of(operation.request):
            if isinstance(op, Put):
                writers[encode_key(op.key), op.value].append(operation)
    written: dict[tuple[bytes, bytes], set[int]] = defaultdict(set)
    for kv in all_shown(history):
        written[kv.key, kv.value].add(kv.mod_revision)
    for (key, value), revisions in written.items():
        who = writers.get((key, value), [])
        if not who:
            verdict.add(INVARIANT, f"{key!r} held {value!r} at revision {min(revisions)}: no client wrote it")
        elif len(who) == 1:
            _check_value(key, value, who[0], revisions, verdict)
    return verdict


def _check_value(key: bytes, value: bytes, writer: Operation, revisions: set[int], verdict: Verdict) -> None:
    if writer.outcome is CallOutcome.FAILED:
        verdict.add(
            INVARIANT,
            f"{key!r} held {value!r} at revision {min(revisions)}: its write had failed, and was safe to retry",
            writer,
        )
    elif len(revisions) > 1:
        verdict.add(INVARIANT, f"{value!r} was written to {key!r} at each of {sorted(revisions)}", writer)
    elif writer.outcome is CallOutcome.OK and (not changes(writer) or revisions != {writer.revision}):
        verdict.add(
            INVARIANT,
            f"{value!r} was written to {key!r} at {min(revisions)}, not at the revision in the response",
            writer,
        )
