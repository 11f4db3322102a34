"""The checker itself: histories that are linearizable, and others that are not; with and without using revisions."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.apps.testing.sim.histories import Line, delete, history, kv, put, read
from tests.apps.testing.sim.made import made
from trimaran_client.data.requests import Compare, Put, Relation, Target, Txn
from trimaran_client.data.values import KeyValue, PutResult, TxnResult
from trimaran_testing.sim.linearizability import check


def swap(called: int, returned: int, old: bytes, new: bytes, succeeded: bool, revision: int = 0) -> Line:
    compare = Compare(b"k", None, Target.VALUE, Relation.EQUAL, old)
    result = TxnResult(0, succeeded, (PutResult(0),) if succeeded else ())
    return called, returned, Txn((compare,), (Put(b"k", new),)), result, revision


A, B = kv(b"a", 1, 2), kv(b"b", 2, 3)

GOOD: dict[str, list[Line]] = {
    "nothing": [],
    "one after the other": [
        put(0, 1, b"a", 2),
        read(2, 3, A, 2),
        delete(4, 5, 1, 3),
        read(6, 7, None, 3),
    ],
    "a read beside a write sees either": [
        put(0, 10, b"a", 2),
        read(1, 2, None, 1),
        read(3, 4, A, 2),
        read(5, 6, A, 2),
    ],
    "writes at once in either order": [
        put(0, 10, b"a", 3),
        put(1, 10, b"b", 2),
        read(11, 12, kv(b"a", 2, 3), 3),
    ],
    "an unknown write that happened": [put(0, None, b"a"), read(5, 6, None, 1), read(7, 8, A, 2)],
    "an unknown write that never did": [put(0, None, b"a"), read(5, 6, None, 1), read(7, 8, None, 1)],
    "an unknown write that happened late": [
        put(0, None, b"a"),
        put(1, 2, b"b", 2),
        read(3, 4, kv(b"b", 1, 2), 2),
        read(5, 6, kv(b"a", 2, 3), 3),
    ],
    "an unknown delete between two reads": [
        put(0, 1, b"a", 2),
        delete(2, None, 0),
        read(3, 4, A, 2),
        read(5, 6, None, 3),
    ],
    "swaps that follow each other": [
        put(0, 1, b"a", 2),
        swap(2, 3, b"a", b"b", True, 3),
        swap(4, 5, b"a", b"c", False, 3),
        read(6, 7, B, 3),
    ],
    "one of two swaps at once wins": [
        put(0, 1, b"a", 2),
        swap(2, 9, b"a", b"b", True, 3),
        swap(3, 9, b"a", b"c", False, 3),
    ],
    "a revocation that nobody asked for": [
        (0, 1, Put(b"k", b"a", lease=7), PutResult(0), 2),
        read(2, 3, KeyValue(b"k", b"a", 2, 2, 1, 7), 2),
        read(4, 5, None, 3),
    ],
}

BAD: dict[str, list[Line]] = {
    "stale read": [put(0, 1, b"a", 2), put(2, 3, b"b", 3), read(4, 5, A, 2)],
    "lost write": [put(0, 1, b"a", 2), read(2, 3, None, 2)],
    "lost update": [
        put(0, 1, b"a", 2),
        swap(2, 3, b"a", b"b", True, 3),
        swap(4, 5, b"a", b"c", True, 4),
    ],
    "two swaps at once both win": [
        put(0, 1, b"a", 2),
        swap(2, 9, b"a", b"b", True, 3),
        swap(3, 9, b"a", b"c", True, 4),
    ],
    "an unknown write applied twice": [
        put(0, None, b"a"),
        read(1, 2, A, 2),
        put(3, 4, b"b", 3),
        read(5, 6, B, 3),
        read(7, 8, kv(b"a", 3, 4), 4),
    ],
    "reads that go back": [put(0, 20, b"a", 2), read(1, 2, A, 2), read(3, 4, None, 1)],
    "a value from before its write": [read(0, 1, A, 2), put(2, 3, b"a", 2)],
    "a value that nobody wrote": [put(0, 1, b"a", 2), read(2, 3, kv(b"z", 1, 2), 2)],
    "a delete that found what was gone": [put(0, 1, b"a", 2), delete(2, 3, 1, 3), delete(4, 5, 1, 4)],
    "a version too high": [put(0, 1, b"a", 2), read(2, 3, kv(b"a", 2, 2), 2)],
    "a swap refused with what it asked for": [put(0, 1, b"a", 2), swap(2, 3, b"a", b"b", False, 2)],
    "a transaction that was torn": [
        (0, 1, Txn((), (Put(b"k", b"a"), Put(b"j", b"a"))), TxnResult(0, True, (PutResult(0), PutResult(0))), 2),
        read(2, 3, A, 2),
        read(4, 5, None, 2, b"j"),
    ],
    "a comparison that was not made": [put(0, 1, b"a", 2), swap(2, 3, b"z", b"b", True, 3)],
}


@pytest.mark.parametrize("revisions", [False, True])
@pytest.mark.parametrize("lines", GOOD.values(), ids=GOOD)
def test_a_history_that_has_an_order_is_accepted(lines: Sequence[Line], revisions: bool) -> None:
    verdict = check(history(lines), revisions=revisions)
    assert not verdict.violations
    assert not verdict.gave_up


@pytest.mark.parametrize("revisions", [False, True])
@pytest.mark.parametrize("lines", BAD.values(), ids=BAD)
def test_a_history_that_has_no_order_is_refused(lines: Sequence[Line], revisions: bool) -> None:
    (violation,) = check(history(lines), revisions=revisions).violations
    assert "none of these can follow" in violation.text


def test_revisions_determine_the_order() -> None:
    """The values alone are correct, but the write that returned first has the higher revision."""
    lines = [put(0, 1, b"a", 3), put(2, 3, b"b", 2)]
    assert not check(history(lines), revisions=False).violations
    assert check(history(lines), revisions=True).violations


def test_keys_are_checked_independently() -> None:
    other = kv(b"x", 1, 3, 3, b"other")
    lines = [put(0, 1, b"a", 2), read(2, 3, A, 2), put(4, 5, b"x", 3, b"other"), read(6, 7, None, 3, b"other")]
    (violation,) = check(history(lines)).violations
    assert "on other" in violation.text
    assert not check(history([*lines[:3], read(6, 7, other, 3, b"other")])).violations


def test_search_stops_at_its_step_limit() -> None:
    """Twenty writes without a response, and a read that none of them explains: half a million orders to try."""
    lines = [put(n, None, b"%d" % n) for n in range(20)] + [read(50, 51, kv(b"z", 21, 99), 99)]
    verdict = check(history(lines), revisions=False, steps_max=500)
    assert not verdict.violations
    assert "500 steps" in verdict.gave_up[0]


@given(seed=st.integers(0, 2**32), clients=st.integers(1, 5), revisions=st.booleans())
@settings(max_examples=30, deadline=None)
def test_correct_cluster_history_is_accepted(seed: int, clients: int, revisions: bool) -> None:
    verdict = check(made(seed, operations=30, clients=clients), revisions=revisions)
    assert not verdict.violations
    assert not verdict.gave_up


@given(seed=st.integers(0, 2**32))
@settings(max_examples=5, deadline=None)
def test_long_histories_are_accepted_by_their_revisions(seed: int) -> None:
    verdict = check(made(seed, operations=300, unknown_share=0.05))
    assert not verdict.violations
    assert not verdict.gave_up
