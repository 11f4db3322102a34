"""Raising the revision of a snapshot keeps the live keys unchanged, and removes their history."""

from __future__ import annotations

import pytest

from trimaran.mvcc.revision import Revision, revision_key
from trimaran_tools.revision_bump import REVISION_MAX, read_bumped
from trimaran_tools.snapshot_file import RestoreError

SCHEDULED, FINISHED = b"scheduledCompactRev", b"finishedCompactRev"


def put(main: int, key: bytes, sub: int = 0) -> Revision:
    return Revision(main, sub, key, main, 1, 0, False, b"wire")


def gone(main: int, key: bytes) -> Revision:
    return Revision(main, 0, key, 0, 0, 0, True, b"wire")


def test_the_newest_record_of_each_live_key_is_left() -> None:
    records = [put(2, b"a"), put(3, b"a"), put(3, b"b", 1), gone(4, b"b"), put(5, b"c"), gone(6, b"c"), put(7, b"c")]
    pairs, kept = read_bumped(lambda: ({"meta": [(b"applied", b"1")]}, iter(records)), 100)
    assert list(kept) == [put(3, b"a"), put(7, b"c")]
    compacted = revision_key(107, 0, False)
    assert dict(pairs["meta"]) == {b"applied": b"1", SCHEDULED: compacted, FINISHED: compacted}


def test_the_revision_is_counted_from_a_compaction_that_left_nothing() -> None:
    before = [(FINISHED, revision_key(9, 0, False))]
    pairs, kept = read_bumped(lambda: ({"meta": before}, iter([put(2, b"a")])), 1)
    assert list(kept) == [put(2, b"a")]
    assert dict(pairs["meta"])[FINISHED] == revision_key(10, 0, False)


def test_an_empty_store_is_raised_from_revision_1() -> None:
    pairs, kept = read_bumped(lambda: ({}, iter([])), 10)
    assert list(kept) == []
    assert dict(pairs["meta"])[SCHEDULED] == revision_key(11, 0, False)


def test_revision_overflow_is_refused() -> None:
    with pytest.raises(RestoreError, match="cannot bump revision 1"):
        read_bumped(lambda: ({}, iter([])), REVISION_MAX)
