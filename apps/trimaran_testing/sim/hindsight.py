"""Decides from the stored records what became of the writes whose result no client heard.

Each such write may have taken effect at any later time, or never, so a few dozen make the search for an order too long.
The simulator has the records of every revision, and can narrow the search. An order of the narrowed history is also
one of the original, even if the records are wrong; if there is none, nothing follows. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import groupby

from trimaran.api import messages as pb
from trimaran.mvcc.revision import Revision
from trimaran_client.data import wire
from trimaran_client.data.values import KeyValue
from trimaran_testing.sim import model
from trimaran_testing.sim.history import CallOutcome, History
from trimaran_testing.sim.rpc import writes
from trimaran_testing.sim.timeline import changes


def narrowed(history: History, stored: Iterable[Revision]) -> History:
    """Each unknown write gets the revision whose changes it would have made. If there is none, it counts as failed."""
    operations = list(history.operations)
    answered = {each.revision for each in operations if each.outcome is CallOutcome.OK and changes(each)}
    unknown = [each for each in operations if each.outcome is CallOutcome.UNKNOWN and writes(each.request)]
    state: dict[bytes, KeyValue] = {}
    for revision, changed in _changes_by_revision(stored):
        if revision not in answered:
            causes = (each for each in unknown if model.execute(state, each.request, revision).changes == changed)
            if (cause := next(causes, None)) is not None:
                unknown.remove(cause)
                operations[cause.id] = replace(cause, revision=revision)
        state = model.changed(state, changed)
    for each in unknown:
        operations[each.id] = replace(each, outcome=CallOutcome.FAILED)
    return replace(history, operations=tuple(operations))


def _changes_by_revision(stored: Iterable[Revision]) -> Iterator[tuple[int, model.Changes]]:
    ordered = sorted(stored, key=lambda record: record.position)
    for revision, records in groupby(ordered, key=lambda record: record.main):
        yield revision, {record.key: _key_value(record) for record in records}


def _key_value(record: Revision) -> KeyValue | None:
    return None if record.tombstone else wire.key_value(pb.KeyValue.FromString(record.wire))
