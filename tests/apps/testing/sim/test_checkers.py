"""The other checkers: a small correct history, and the errors that each checker finds in changed versions of it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.apps.testing.sim.made import S, made
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran_client.data.requests import Delete, Get, Put, Txn, WatchFrom
from trimaran_client.data.values import (
    DeleteResult,
    Event,
    EventKind,
    KeyValue,
    LeaseGrant,
    PutResult,
    RangePage,
    TxnResult,
)
from trimaran_testing.sim.checks import check_history
from trimaran_testing.sim.history import (
    Batch,
    CallOutcome,
    Closed,
    Created,
    History,
    Moment,
    Operation,
    ProgressNotice,
    Recorder,
    Seen,
    WatchCompaction,
    WatchRecord,
)
from trimaran_testing.sim.rpc import Grant, KeepAlive, Request, Result, Revoke


def kv(key: bytes, value: bytes, create: int, mod: int, version: int, lease: int = 0) -> KeyValue:
    return KeyValue(key, value, create, mod, version, lease)


def found(*kvs: KeyValue) -> RangePage:
    return RangePage(0, kvs, len(kvs))


K2, K3 = kv(b"k", b"a", 2, 2, 1), kv(b"k", b"b", 2, 3, 2)
J5, L5 = kv(b"j", b"x", 5, 5, 1), kv(b"l", b"x", 5, 5, 1)
GONE = KeyValue(b"k", mod_revision=4)
PUT = EventKind.PUT

#: Requests made one after the other, each with its result and revision.
STORY: Sequence[tuple[Request, Result, int]] = (
    (Put(b"k", b"a"), PutResult(0), 2),
    (Put(b"k", b"b", prev_kv=True), PutResult(0, K2), 3),
    (Get(b"k"), found(K3), 3),
    (Get(b"k", revision=2), found(K2), 3),
    (Delete(b"k", prev_kv=True), DeleteResult(0, 1, (K3,)), 4),
    (Txn((), (Put(b"j", b"x"), Put(b"l", b"x"))), TxnResult(0, True, (PutResult(0), PutResult(0))), 5),
    (Get(b"k", serializable=True), found(K3), 3),
    (Get(b"\0", b"\0"), found(J5, L5), 5),
)
EVENTS = {
    2: (Event(PUT, K2),),
    3: (Event(PUT, K3, K2),),
    4: (Event(EventKind.DELETE, GONE, K3),),
    5: (Event(PUT, J5), Event(PUT, L5)),
}


def recorded(story: Sequence[tuple[Request, Result, int]] = STORY) -> Recorder:
    recorder = Recorder()
    for number, (request, result, revision) in enumerate(story):
        operation = recorder.invoke(0, 0, request, 100 * number)
        recorder.ok(operation, 100 * number + 50, revision, result)
    return recorder


def watched(*seen: Seen, request: WatchFrom | None = None, quiet: bool = True) -> History:
    """The history, with one watch from its beginning."""
    history = recorded().history()
    asked = request or WatchFrom(b"\0", b"\0", start_revision=1, prev_kv=True)
    watch = WatchRecord(0, 9, 0, asked, Moment(0, 0), (Created(Moment(0, 0), 1), *seen))
    return replace(history, watches=(watch,), quiet=Moment(10_000, 10_000) if quiet else None)


def batch(*revisions: int, at: int = 5_000, fragment: bool = False) -> Batch:
    events = tuple(event for revision in revisions for event in EVENTS[revision])
    return Batch(Moment(at, at), max(revisions), events, fragment)


def names(history: History) -> set[str]:
    return {violation.invariant for violation in check_history(history).violations}


def test_valid_history_passes_every_check() -> None:
    assert not check_history(recorded().history()).violations
    assert not check_history(watched(batch(2, 3), batch(4, 5), ProgressNotice(Moment(6_000, 6_000), 5))).violations


# -- Transactions


def changed(number: int, **what: object) -> History:
    history = recorded().history()
    operations = [*history.operations]
    operations[number] = replace(operations[number], **what)  # type: ignore[arg-type]
    return History(tuple(operations))


@pytest.mark.parametrize(
    ("history", "invariant"),
    [
        (changed(1, result=PutResult(0)), "serializability"),
        (changed(2, result=found(K2)), "serializability"),
        (changed(2, result=found(), revision=1), "real time"),
        (changed(3, result=found(K3)), "serializability"),
        (changed(4, result=DeleteResult(0, 0)), "serializability"),
        (changed(6, result=found(K2)), "serializability"),
        (changed(7, result=found(J5)), "serializability"),
        (changed(1, revision=2), "one revision, one transaction"),
        (changed(5, revision=4), "real time"),
        (changed(7, result=found(J5._replace(version=2), L5)), "serializability"),
    ],
)
def test_response_that_does_not_match_its_revision_is_detected(history: History, invariant: str) -> None:
    assert invariant in names(history)


def test_unrequested_change_is_detected() -> None:
    history = watched(
        batch(2, 3), batch(4, 5), Batch(Moment(7_000, 7_000), 6, (Event(PUT, K3._replace(mod_revision=6)),))
    )
    assert "serializability" in names(history)


# -- Watches


@pytest.mark.parametrize(
    ("history", "invariant"),
    [
        (watched(batch(3), batch(2), batch(4, 5)), "watch: ordered"),
        (watched(batch(2, 3), batch(3), batch(4, 5)), "watch: unique"),
        (watched(batch(2, 3, 4, 5), request=WatchFrom(b"\0", b"\0", 3, prev_kv=True)), "watch: unique"),
        (watched(batch(2, 4, 5)), "watch: reliable"),
        (watched(batch(2, 3)), "watch: reliable"),
        (watched(batch(2), batch(4, 5), quiet=False), "watch: reliable"),
        (watched(batch(4, 5), quiet=False), "watch: resumable"),
        (watched(WatchCompaction(Moment(6, 6), 4)), "watch: resumable"),
        (watched(batch(2), ProgressNotice(Moment(6, 6), 4), batch(3, 4, 5)), "watch: bookmarkable"),
        (watched(batch(2), ProgressNotice(Moment(6, 6), 3), quiet=False), "watch: bookmarkable"),
        (watched(batch(2, 3, 4, 5), request=WatchFrom(b"k", start_revision=1, prev_kv=True)), "watch: filtered"),
        (
            watched(batch(2, 3, 4, 5), request=WatchFrom(b"\0", b"\0", 1, prev_kv=True, puts=False)),
            "watch: filtered",
        ),
        (watched(batch(2, 3, 4, 5), request=WatchFrom(b"\0", b"\0", 1)), "watch: prev_kv"),
    ],
)
def test_watch_violation_is_reported_by_name(history: History, invariant: str) -> None:
    assert invariant in names(history)


def test_a_revision_in_two_messages_is_not_atomic() -> None:
    first, second = EVENTS[5]
    halves = Batch(Moment(1, 1), 5, (first,)), Batch(Moment(2, 2), 5, (second,))
    assert "watch: atomic" in names(watched(batch(2, 3, 4), *halves))
    assert not names(watched(batch(2, 3, 4), replace(halves[0], fragment=True), halves[1]))


@pytest.mark.parametrize("prev", [None, K2])
def test_previous_value_is_checked(prev: KeyValue | None) -> None:
    wrong = Batch(Moment(1, 1), 5, (replace(EVENTS[4][0], prev_kv=prev), *EVENTS[5]))
    assert names(watched(batch(2, 3), wrong)) == {"watch: prev_kv"}


def test_event_with_a_wrong_value_is_detected() -> None:
    wrong = Batch(Moment(1, 1), 5, (replace(EVENTS[5][0], kv=J5._replace(value=b"y")), EVENTS[5][1]))
    assert "watch: true" in names(watched(batch(2, 3, 4), wrong))


def test_resumed_watch_does_not_go_back() -> None:
    history = watched(batch(2, 3, 4, 5))
    second = replace(
        history.watches[0],
        id=1,
        resumes=0,
        request=WatchFrom(b"\0", b"\0", 6, prev_kv=True),
        seen=(Created(Moment(6_000, 6_000), 5), batch(5, at=7_000)),
    )
    assert {"watch: unique"} <= names(replace(history, watches=(*history.watches, second)))


# -- At most once


def once(error: ApiError, *revisions: int) -> History:
    """A write of "w" that ended with this error, and reads that found it, each as a new version."""
    recorder = Recorder()
    writer = recorder.invoke(0, 0, Put(b"k", b"w"), 0)
    recorder.failed(writer, 1, error)
    for version, revision in enumerate(revisions, 1):
        operation = recorder.invoke(1, 0, Get(b"k"), 10 * revision)
        recorder.ok(operation, 10 * revision + 1, revision, found(kv(b"k", b"w", revisions[0], revision, version)))
    return recorder.history()


def test_write_is_applied_once() -> None:
    assert not names(once(errors.Timeout(), 2))
    assert "at most once" in names(once(errors.Timeout(), 2, 3))


def test_write_with_a_retry_safe_error_is_not_applied() -> None:
    assert not names(once(errors.NoLeader()))
    assert "at most once" in names(once(errors.NoLeader(), 2))


def test_a_deletion_whose_error_was_safe_to_retry_has_deleted_nothing() -> None:
    def deleted(error: ApiError) -> History:
        recorder = recorded()
        recorder.failed(recorder.invoke(1, 0, Delete(b"j"), 900), 1_000, error)
        recorder.ok(recorder.invoke(0, 0, Get(b"j"), 2_000), 2_001, 6, found())
        return recorder.history()

    assert not names(deleted(errors.Timeout()))
    assert "serializability" in names(deleted(errors.NoLeader()))


def test_a_value_that_nobody_wrote_is_found() -> None:
    assert "at most once" in names(changed(2, result=found(K3._replace(value=b"z"))))


# -- Leases


def leased(then: Callable[[Recorder], object]) -> History:
    """A key with a lease of 10 s, granted at 0 and renewed at 5 s; then the test's own events."""
    recorder = Recorder()
    steps: list[tuple[int, Request, Result, int]] = [
        (0, Grant(10), LeaseGrant(7, 10), 1),
        (1 * S, Put(b"k", b"a", lease=7), PutResult(0), 2),
        (5 * S, KeepAlive(7), LeaseGrant(7, 10), 2),
    ]
    for at_us, request, result, revision in steps:
        recorder.ok(recorder.invoke(0, 0, request, at_us), at_us, revision, result)
    then(recorder)
    return recorder.history()


def ask(recorder: Recorder, at_us: int, request: Request, revision: int, result: Result) -> None:
    recorder.ok(recorder.invoke(0, 0, request, at_us), at_us, revision, result)


def gone_at(at_us: int) -> Callable[[Recorder], object]:
    return lambda recorder: ask(recorder, at_us, Get(b"k"), 3, found())


LEASED = kv(b"k", b"a", 2, 2, 1, 7)


def test_lease_that_ends_after_its_ttl_is_accepted() -> None:
    assert not names(leased(gone_at(16 * S)))


def test_a_lease_that_ends_before_its_time_is_found() -> None:
    """The lease was renewed at 5 s for 10 s, so it must live until 15 s."""
    assert names(leased(gone_at(11 * S))) == {"lease: alive"}


def test_a_lease_that_a_client_ended_has_not_ended_early() -> None:
    def unknown(recorder: Recorder) -> None:
        recorder.failed(recorder.invoke(1, 0, Revoke(7), 6 * S), 7 * S, errors.Timeout())
        gone_at(8 * S)(recorder)

    def deleted(recorder: Recorder) -> None:
        ask(recorder, 6 * S, Delete(b"k"), 3, DeleteResult(0, 1))
        gone_at(8 * S)(recorder)

    assert not names(leased(unknown))
    assert not names(leased(deleted))


def test_lease_that_never_expires_is_detected_without_faults() -> None:
    def there(recorder: Recorder) -> None:
        recorder.now_calm(6 * S)
        ask(recorder, 60 * S, Get(b"k"), 2, found(LEASED))

    assert names(leased(there)) == {"lease: ended"}


def test_revoked_lease_deletes_its_keys_and_is_not_renewed() -> None:
    def there(recorder: Recorder) -> None:
        ask(recorder, 6 * S, Revoke(7), 2, None)
        ask(recorder, 7 * S, Get(b"k"), 2, found(LEASED))

    def renewed(recorder: Recorder) -> None:
        ask(recorder, 6 * S, Revoke(7), 3, None)
        ask(recorder, 7 * S, KeepAlive(7), 3, LeaseGrant(7, 10))

    assert {"lease: revoked", "serializability"} <= names(leased(there))
    assert "lease: revoked" in names(leased(renewed))


# -- All checkers


@given(seed=st.integers(0, 2**32), clients=st.integers(1, 5), unknown=st.sampled_from([0.0, 0.15, 0.4]))
@settings(max_examples=60, deadline=None)
def test_correct_cluster_history_has_no_violations(seed: int, clients: int, unknown: float) -> None:
    verdict = check_history(made(seed, operations=50, clients=clients, unknown_share=unknown), steps_max=20_000)
    assert not verdict.violations


def _stale(operation: Operation) -> bool:
    request = operation.request
    plain = isinstance(request, Get) and not request.serializable and not request.revision
    return plain and operation.outcome is CallOutcome.OK and bool(operation.result and operation.result != found())


@given(seed=st.integers(0, 2**32), which=st.integers(0, 1000))
@settings(max_examples=30, deadline=None)
def test_falsified_read_is_detected_at_any_position(seed: int, which: int) -> None:
    history = made(seed, operations=50)
    reads = [operation for operation in history.operations if _stale(operation)]
    if not reads:
        return
    lie = reads[which % len(reads)]
    operations = [*history.operations]
    operations[lie.id] = replace(lie, result=found())
    assert check_history(replace(history, operations=tuple(operations))).violations


@given(seed=st.integers(0, 2**32), which=st.integers(0, 1000))
@settings(max_examples=30, deadline=None)
def test_missing_event_is_detected_at_any_position(seed: int, which: int) -> None:
    history = made(seed, operations=50)
    places = [
        (watch.id, number)
        for watch in history.watches
        if not any(isinstance(seen, Closed | WatchCompaction) for seen in watch.seen)
        for number, seen in enumerate(watch.seen)
        if isinstance(seen, Batch)
    ]
    if not places:
        return
    at, number = places[which % len(places)]
    watch = history.watches[at]
    short = replace(watch, seen=watch.seen[:number] + watch.seen[number + 1 :])
    watches = tuple(short if each.id == at else each for each in history.watches)
    assert check_history(replace(history, watches=watches)).violations
