"""The recorder: times in order, one end for each operation, and whether its result is certain."""

from __future__ import annotations

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.data.requests import Get, Key, Put, Txn, WatchFrom
from trimaran_client.data.values import Event, EventKind, KeyValue, PutResult, TxnResult
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_testing.sim import rpc
from trimaran_testing.sim.history import CallOutcome, Recorder


def test_moments_of_one_instant_keep_their_order() -> None:
    recorder = Recorder()
    first = recorder.invoke(0, 1, Put(b"k", b"v"), 10)
    second = recorder.invoke(1, 1, Put(b"k", b"w"), 10)
    recorder.ok(second, 10, 2, PutResult(0))
    operations = recorder.history().operations
    assert operations[first].invoked < operations[second].invoked
    returned = operations[second].returned
    assert returned is not None
    assert operations[second].invoked < returned
    assert operations[first].outcome is CallOutcome.UNKNOWN


def test_time_does_not_go_back() -> None:
    recorder = Recorder()
    recorder.invoke(0, 1, Get(b"k"), 10)
    with pytest.raises(AssertionError, match="time went back"):
        recorder.invoke(0, 1, Get(b"k"), 9)


def test_an_operation_ends_once() -> None:
    recorder = Recorder()
    operation = recorder.invoke(0, 1, Get(b"k"), 1)
    recorder.failed(operation, 2, errors.NoLeader())
    with pytest.raises(AssertionError, match="already ended"):
        recorder.ok(operation, 3, 2, None)


def test_watch_is_recorded_with_all_its_events() -> None:
    recorder = Recorder()
    watch = recorder.watch(3, 1, WatchFrom(b"k", start_revision=4), 1)
    recorder.created(watch, 2, 3)
    recorder.events(watch, 3, 5, [Event(EventKind.PUT, KeyValue(b"k", b"v", 2, 5, 3))])
    recorder.progress(watch, 4, 9)
    recorder.closed(watch, 5, "gone")
    (seen,) = recorder.history().watches
    assert [type(each).__name__ for each in seen.seen] == ["Created", "Batch", "ProgressNotice", "Closed"]
    assert [event.revision for event in seen.events] == [5]


def test_definite_failures_are_distinguished_from_unknown_outcomes() -> None:
    recorder = Recorder()
    for error in (errors.NoLeader(), NotSent("m1", "refused"), errors.Timeout(), ConnectionLost("m1", "reset")):
        recorder.failed(recorder.invoke(0, 1, Get(b"k"), 1), 1, error)
    outcomes = [operation.outcome for operation in recorder.history().operations]
    assert outcomes == [CallOutcome.FAILED, CallOutcome.FAILED, CallOutcome.UNKNOWN, CallOutcome.UNKNOWN]


def test_response_revision_is_recorded_once() -> None:
    """etcd and trimaran also put the revision into the responses inside a transaction."""
    header = pb.ResponseHeader(revision=9)
    put = pb.ResponseOp(response_put=pb.PutResponse(header=header))
    answer = pb.TxnResponse(header=header, succeeded=True, responses=[put])
    assert rpc.decode(Txn(), answer.SerializeToString()) == (9, TxnResult(0, True, (PutResult(0),)))


def test_requests_are_shown_by_what_they_ask_for() -> None:
    request = Txn((Key(b"k").version == 0,), (Put(b"k", b"v"),))
    assert rpc.brief(request) == (
        "Txn(compare=(Compare(key=b'k', target=Target.VERSION, relation=Relation.EQUAL, operand=0)), "
        "success=(Put(key=b'k', value=b'v')))"
    )
