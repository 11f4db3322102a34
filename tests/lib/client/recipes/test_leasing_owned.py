"""The record of owned keys, without a store: which keys are still owned after overlapping writes, and their values."""

from __future__ import annotations

import pytest

from trimaran.api.keyrange import END_OF_KEYS, KeyRange
from trimaran_client import Delete, KeyValue, Put, PutResult, Txn, TxnResult
from trimaran_client.data.values import DeleteResult
from trimaran_client.recipes.leasing_owned import OwnedKeys

KEY = b"k"
OLD = KeyValue(KEY, b"old", 5, 5, 1)
SESSION = 7


@pytest.fixture
def keys() -> OwnedKeys:
    owned = OwnedKeys()
    owned.begin_session(SESSION)
    return owned


def own(keys: OwnedKeys, key: bytes = KEY, kv: KeyValue | None = OLD, revision: int = 10) -> None:
    acquisition = keys.begin_acquire(key)
    assert acquisition is not None
    assert keys.end_acquire(acquisition, kv, revision)


def value(keys: OwnedKeys, key: bytes = KEY) -> KeyValue | None:
    owned = keys.find(key)
    assert owned is not None
    return owned.kv


@pytest.mark.parametrize("span", [KeyRange(KEY), KeyRange(b"a", b"z"), KeyRange(KEY, END_OF_KEYS)])
def test_write_during_an_acquisition_invalidates_it(keys: OwnedKeys, span: KeyRange) -> None:
    acquisition = keys.begin_acquire(KEY)
    assert acquisition is not None
    write = keys.begin_write((span,))
    keys.end_unchanged(write)
    assert not keys.end_acquire(acquisition, OLD, 10)
    assert keys.find(KEY) is None


def test_key_is_not_acquired_while_it_is_written_or_acquired(keys: OwnedKeys) -> None:
    write = keys.begin_write((KeyRange(b"a", b"z"),))
    assert keys.begin_acquire(KEY) is None
    keys.end_unchanged(write)
    assert keys.begin_acquire(KEY) is not None
    assert keys.begin_acquire(KEY) is None


@pytest.mark.parametrize(("lost_at", "owned"), [(9, True), (10, True), (11, False)])
def test_leasing_key_lost_after_creation_is_not_owned(keys: OwnedKeys, lost_at: int, owned: bool) -> None:
    """A loss reported at an earlier revision is about an earlier leasing key."""
    acquisition = keys.begin_acquire(KEY)
    assert acquisition is not None
    keys.lose(KEY, lost_at)
    assert keys.end_acquire(acquisition, OLD, 10) is owned
    keys.lose(KEY, lost_at)
    assert (keys.find(KEY) is not None) is owned
    keys.lose(KEY, 12)
    assert keys.find(KEY) is None


def test_key_acquired_in_another_session_is_not_owned(keys: OwnedKeys) -> None:
    own(keys)
    acquisition = keys.begin_acquire(b"other")
    assert acquisition is not None
    keys.end_session()
    keys.begin_session(SESSION + 1)
    assert keys.find(KEY) is None
    assert not keys.end_acquire(acquisition, None, 11)


def test_key_is_not_served_during_a_write_and_has_the_new_value_afterwards(keys: OwnedKeys) -> None:
    own(keys)
    put = Put(KEY, b"new")
    write = keys.begin_write((KeyRange(KEY),))
    assert keys.find(KEY) is None
    assert keys.end_done(write, put, PutResult(12), 12) == []
    assert value(keys) == KeyValue(KEY, b"new", 5, 12, 2)
    write = keys.begin_write((KeyRange(b"a", b"z"),))
    assert keys.end_done(write, Delete(b"a", b"z"), DeleteResult(13, 1), 13) == []
    assert value(keys) is None
    write = keys.begin_write((KeyRange(KEY),))
    assert keys.end_done(write, put, PutResult(14), 14) == []
    assert value(keys) == KeyValue(KEY, b"new", 14, 14, 1)


def test_only_the_branch_that_was_taken_is_applied(keys: OwnedKeys) -> None:
    own(keys)
    txn = Txn(success=(Put(KEY, b"yes"),), failure=(Delete(KEY), Txn(success=(Put(b"l", b""),))))
    write = keys.begin_write((KeyRange(KEY), KeyRange(b"l")))
    keys.end_done(write, txn, TxnResult(0, True, (PutResult(0),)), 12)
    found = value(keys)
    assert found is not None
    assert found.value == b"yes"


def test_overlapping_writes_release_the_keys_both_cover(keys: OwnedKeys) -> None:
    """The client does not know which of the two writes came last."""
    own(keys)
    own(keys, b"l", None, 11)
    first = keys.begin_write((KeyRange(KEY),))
    second = keys.begin_write((KeyRange(b"a", b"z"),))
    assert keys.end_done(first, Put(KEY, b"1"), PutResult(12), 12) == [(KEY, 10)]
    assert keys.end_done(second, Delete(b"a", b"z"), DeleteResult(13, 1), 13) == [(b"l", 11)]
    assert keys.within(KeyRange(b"\0", b"\0")) == []


def test_write_with_unknown_outcome_releases_the_keys_it_covers(keys: OwnedKeys) -> None:
    own(keys)
    own(keys, b"l", None, 11)
    write = keys.begin_write((KeyRange(KEY),))
    assert keys.end_unknown(write) == [(KEY, 10)]
    assert value(keys, b"l") is None


def test_range_is_guarded_by_its_newest_leasing_key(keys: OwnedKeys) -> None:
    own(keys)
    own(keys, b"l", None, 11)
    assert keys.leasing_revision(KeyRange(KEY)) == 10
    assert keys.leasing_revision(KeyRange(b"a", b"l")) == 10
    assert keys.leasing_revision(KeyRange(b"a", END_OF_KEYS)) == 11
    assert keys.leasing_revision(KeyRange(b"x", END_OF_KEYS)) == 0
