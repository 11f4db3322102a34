"""Reconstructs the store's history from a record: which transaction made each revision, and the state of keys then.

Pure. Replays the record in the order of revisions, and compares it with the model. For changes with a response, the
model gives the result. Changes without one are taken from watches and reads, if an unknown request or the end of a
lease explains them. If a change cannot be known (a revision without a watch), its keys are hazy until they are seen
again, and hazy keys are not checked. The replay ends at the first contradiction, because later ones would only follow
from it. Assumes that none of the keys existed at the start of the record, and that no other client wrote.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from trimaran.api.keyrange import KeyRange
from trimaran_client.data.requests import Delete, Get, Put, Txn, encode_key
from trimaran_client.data.values import DeleteResult, Event, EventKind, KeyValue, PutResult, RangePage, TxnResult
from trimaran_testing.sim import model
from trimaran_testing.sim.history import (
    Batch,
    CallOutcome,
    Created,
    History,
    Moment,
    Operation,
    ProgressNotice,
    WatchRecord,
)
from trimaran_testing.sim.rpc import Compact, Grant, Result, Revoke, keys_of, ops_of, writes
from trimaran_testing.sim.verdict import Verdict

SERIALIZABILITY: Final = "serializability"
ONE_TRANSACTION: Final = "one revision, one transaction"
AGREEMENT: Final = "watch: true"
#: Requests whose response has the revision of the state in which they took effect.
PLACED: Final = (Get, Put, Delete, Txn, Compact, Grant, Revoke)


def changes(operation: Operation) -> bool:
    """Whether the response shows that keys were changed. The response to a revocation does not show it."""
    match operation.result:
        case PutResult():
            return True
        case DeleteResult(deleted=deleted):
            return deleted > 0
        case TxnResult(results=results):
            return any(
                isinstance(each, PutResult) or (isinstance(each, DeleteResult) and each.deleted) for each in results
            )
        case _:
            return False


def shown(result: Result) -> Iterator[KeyValue]:
    """All KeyValues in a response."""
    match result:
        case RangePage(kvs=kvs):
            yield from kvs
        case PutResult(prev_kv=prev) if prev is not None:
            yield prev
        case DeleteResult(prev_kvs=prevs):
            yield from prevs
        case TxnResult(results=results):
            for each in results:
                yield from shown(each)
        case _:
            return


def all_shown(history: History) -> Iterator[KeyValue]:
    """All KeyValues in responses and events, except those of deletions."""
    for operation in history.operations:
        yield from shown(operation.result)
    for watch in history.watches:
        for event in watch.events:
            if event.kind is EventKind.PUT:
                yield event.kv
            if event.prev_kv is not None:
                yield event.prev_kv


def start(watch: WatchRecord) -> int | None:
    """The first revision that the watch must deliver; None if it is not known yet."""
    if watch.request.start_revision:
        return watch.request.start_revision
    return next((seen.revision + 1 for seen in watch.seen if isinstance(seen, Created)), None)


def reached(watch: WatchRecord) -> int:
    """The last revision that the watch has delivered completely, by its last event or notification; 0 for none."""
    upto = 0
    for seen in watch.seen:
        if isinstance(seen, Batch) and seen.events and not seen.fragment:
            upto = max(upto, max(event.revision for event in seen.events))
        elif isinstance(seen, ProgressNotice):
            upto = max(upto, seen.revision)
    return upto


class Timeline:
    """The reconstructed history.

    Attributes:
        verdict: the contradictions.
        events: by revision, all its changes; only for revisions whose changes are all known.
        last: the last revision of the replay.
        seen_at: by revision, the first moment at which a client saw it or a later one.
    """

    def __init__(self, history: History) -> None:
        self.history = history
        self.verdict = Verdict()
        self.events: dict[int, dict[bytes, Event]] = {}
        #: (revision, key) of events whose `prev` is unknown.
        self.prev_unknown: set[tuple[int, bytes]] = set()
        self.last = history.base
        self.seen_at = _seen_at(history)
        self._state: dict[bytes, KeyValue] = {}
        self._hazy: set[bytes] = set()
        self._writers: dict[int, Operation] = {}
        self._readers: dict[int, list[Operation]] = defaultdict(list)
        self._witnessed: dict[int, dict[bytes, KeyValue | None]] = defaultdict(dict)
        self._unknown: list[Operation] = []
        self._leased: set[bytes] = set()
        self._compactions = [each for each in history.operations if isinstance(each.request, Compact)]
        self._spans = [*_spans(history.watches)]
        self._sort_operations()
        self._hear_watches()
        self._hear_reads()
        self._replay(max([history.base, *self._writers, *self._readers, *self._witnessed]))

    def was_compacted(self, revision: int, at: Moment) -> bool:
        """Whether a compaction at this revision or a later one had been requested by then."""
        return any(
            isinstance(operation.request, Compact)
            and operation.request.revision >= revision
            and operation.outcome is not CallOutcome.FAILED
            and operation.invoked < at
            for operation in self._compactions
        )

    # The record's information about each revision.

    def _sort_operations(self) -> None:
        for operation in self.history.operations:
            request = operation.request
            self._leased.update(encode_key(op.key) for op in ops_of(request) if isinstance(op, Put) and op.lease)
            if operation.outcome is CallOutcome.UNKNOWN:
                if writes(request):
                    self._unknown.append(operation)
            elif operation.outcome is CallOutcome.OK and changes(operation):
                other = self._writers.setdefault(operation.revision, operation)
                if other is not operation:
                    self.verdict.add(
                        ONE_TRANSACTION, f"two operations made revision {operation.revision}", other, operation
                    )
            elif operation.outcome is CallOutcome.OK and isinstance(request, Get | Delete | Txn | Revoke):
                at = request.revision if isinstance(request, Get) and request.revision else operation.revision
                self._readers[at].append(operation)

    def _hear_watches(self) -> None:
        for watch in self.history.watches:
            for event in watch.events:
                self._witness(event.revision, event.kv.key, None if event.kind is EventKind.DELETE else event.kv, watch)

    def _hear_reads(self) -> None:
        for operation in self.history.operations:
            for kv in shown(operation.result):
                self._witness(kv.mod_revision, kv.key, kv, operation)

    def _witness(self, revision: int, key: bytes, kv: KeyValue | None, who: object) -> None:
        seen = self._witnessed[revision]
        if key in seen and seen[key] != kv:
            said = f"at revision {revision} {key!r} was {seen[key]} for some clients, and {kv} for others"
            self.verdict.add(AGREEMENT, said, f"seen by {str(who)[:400]}")
        seen.setdefault(key, kv)

    # The replay.

    def _replay(self, last: int) -> None:
        for revision in range(self.history.base, last + 1):
            if self.verdict.violations:
                return
            if revision > self.history.base:
                self._advance(revision)
            for operation in self._readers.get(revision, ()):
                self._check_answer(operation, self._state, revision)
            self.last = revision

    def _advance(self, revision: int) -> None:
        writer, seen = self._writers.get(revision), self._witnessed.get(revision, {})
        explained = True
        if writer is None:
            changed, explained = self._explain(revision, seen)
        else:
            changed = self._check_answer(writer, self._state, revision)
            for key in [*changed, *seen]:
                if key not in self._hazy and changed.get(key, 0) != seen.get(key, changed.get(key, 0)):
                    self.verdict.add(
                        SERIALIZABILITY,
                        f"revision {revision} showed {key!r} as {seen[key]}",
                        f"but was made by {writer}",
                    )
        changed = {**changed, **seen}
        before = self._state
        if explained and not any(key in self._hazy and key not in seen for key in changed):
            self.events[revision] = {key: model.event(before, key, kv, revision) for key, kv in changed.items()}
            self.prev_unknown.update((revision, key) for key in changed if key in self._hazy)
        self._state = model.changed(before, changed)
        self._hazy.difference_update(seen)

    def _check_answer(self, operation: Operation, state: model.State, revision: int) -> model.Changes:
        """Compare the response with the model's; returns the operation's changes."""
        request = operation.request
        if isinstance(request, Revoke):
            left = model.ended(state, request.id)
            if left and not self._hazy.intersection(left):
                self.verdict.add(
                    SERIALIZABILITY, f"at revision {revision} keys outlive their lease: {sorted(left)}", operation
                )
            return {}
        assert isinstance(request, Get | Put | Delete | Txn)
        hazy = [key for key in self._hazy if _touches(operation, key)]
        if hazy:
            return self._check_hazy(operation, state, revision)
        answered = model.execute(state, request, revision)
        if answered.result != operation.result:
            self.verdict.add(
                SERIALIZABILITY,
                f"in the order of revisions, {operation}",
                f"at revision {revision} should have the result {answered.result}",
            )
        return answered.changes

    def _check_hazy(self, operation: Operation, state: model.State, revision: int) -> model.Changes:
        request, result = operation.request, operation.result
        if isinstance(request, Get) and isinstance(result, RangePage):
            self._adopt(request, result)
            return {}
        if isinstance(request, Txn) and isinstance(result, TxnResult):
            branch = request.success if result.succeeded else request.failure
            request = replace(request, compare=(), success=branch)
        # The values it read from hazy keys are unknown, and so are the versions of the keys it wrote.
        return model.execute(state, request, revision).changes if writes(operation.request) else {}

    def _adopt(self, request: Get, result: RangePage) -> None:
        """A read shows the state of hazy keys. A read of an old revision does not show the newest state."""
        if request.revision or request.serializable or result.more:
            return
        keys = keys_of(request)
        found = {kv.key: kv for kv in result.kvs}
        for key in [key for key in self._hazy if key in keys]:
            self._hazy.discard(key)
            self._state = model.changed(self._state, {key: found.get(key)})

    # Revisions without an explaining response.

    def _explain(self, revision: int, seen: model.Changes) -> tuple[model.Changes, bool]:
        """Returns the changes, and whether they are complete."""
        suspects = {key for key in self._suspects(revision) if key not in seen}
        if any(key in self._hazy for key in (*seen, *self._leased)) or any(
            _touches(operation, key) for operation in self._unknown for key in self._hazy
        ):
            self._hazy |= suspects
            return {}, not suspects
        possible = [
            changed
            for changed in self._possible(revision)
            if all(key in changed and changed[key] == kv for key, kv in seen.items())
            and all(key in seen or key in suspects for key in changed)
        ]
        if not possible:
            self.verdict.add(
                SERIALIZABILITY,
                f"no operation explains revision {revision}: "
                + (", ".join(f"{k!r} is {v}" for k, v in seen.items()) or "no change"),
                "no answered or unknown request, and no end of a lease, makes exactly these changes",
            )
            return {}, False
        if all(changed == possible[0] for changed in possible):
            return possible[0], True
        self._hazy |= suspects
        return {}, False

    def _possible(self, revision: int) -> Iterator[model.Changes]:
        """The possible changes of this revision's transaction."""
        limit = self.seen_at.get(revision)
        for operation in self._unknown:
            if limit is None or operation.invoked < limit:
                request = operation.request
                assert isinstance(request, Put | Delete | Txn)
                changed = model.execute(self._state, request, revision).changes
                if changed:
                    yield changed
        for lease in sorted({kv.lease for kv in self._state.values() if kv.lease}):
            yield model.ended(self._state, lease)

    def _suspects(self, revision: int) -> set[bytes]:
        """Keys that may have changed at this revision without a watch."""
        return {
            key
            for key in self._changeable
            if not any(first <= revision <= upto and key in keys for first, upto, keys in self._spans)
        }

    @property
    def _changeable(self) -> Iterable[bytes]:
        return (key for key in {*self._state, *self._leased, *self._unknown_keys})

    @property
    def _unknown_keys(self) -> Iterable[bytes]:
        return (encode_key(op.key) for operation in self._unknown for op in ops_of(operation.request))


def _touches(operation: Operation, key: bytes) -> bool:
    request = operation.request
    if isinstance(request, Txn) and any(encode_key(compare.key) == key for compare in request.compare):
        return True
    return any(key in keys_of(op) for op in ops_of(request))


def _spans(watches: Iterable[WatchRecord]) -> Iterator[tuple[int, int, KeyRange]]:
    """The revisions and keys for which a watch has shown every change."""
    for watch in watches:
        first, upto = start(watch), reached(watch)
        unfiltered = watch.request.puts and watch.request.deletes
        if first is not None and first <= upto and unfiltered:
            yield first, upto, keys_of(watch.request)


def _seen_at(history: History) -> Mapping[int, Moment]:
    first: dict[int, Moment] = {}

    def note(revision: int, at: Moment | None) -> None:
        if revision and at is not None and (revision not in first or at < first[revision]):
            first[revision] = at

    for operation in history.operations:
        note(operation.revision, operation.returned)
    for watch in history.watches:
        for seen in watch.seen:
            if isinstance(seen, Created | Batch | ProgressNotice):
                note(seen.revision, seen.at)
    earliest: dict[int, Moment] = {}
    best: Moment | None = None
    for revision in range(max(first, default=1), 0, -1):
        if revision in first and (best is None or first[revision] < best):
            best = first[revision]
        if best is not None:
            earliest[revision] = best
    return earliest
