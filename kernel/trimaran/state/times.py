"""The times of revisions: for each second with a change, a mark with its first revision.

Owns the bucket "times", which has the marks in pages. Knows no clock: each entry carries the second of its proposal.
While those seconds are behind the last mark, the times stand still; one key in the bucket "meta" lists these setbacks.
Invariants: marks ascend in revision and in time, whatever the proposers' clocks do; the pages are equal on all members.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from struct import Struct
from typing import Final, NamedTuple

from trimaran.mvcc.batch import WriteBatch
from trimaran.state import meta
from trimaran.state.version import Version

BUCKET: Final = "times"
#: A clock that is further behind the last mark than this is not just skewed: it, or an earlier one, is wrong.
SKEW_MAX_S: Final = 60
#: A smaller step backwards is no setback: with the default timeouts, a proposal may take 7 s to reach the log.
TOLERANCE_S: Final = 10
SETBACKS_KEY: Final = b"trimaranClockSetbacks"
SETBACKS_SINCE: Final = Version(3, 7, 4)

#: The last page is rewritten with each mark, and a compaction deletes whole pages.
_PAGE_MARKS: Final = 64
_PAGE_KEY: Final = Struct(">Q")  # the page's first revision
#: The first revision, and twice the second. One more means that the times from this revision on are unknown.
_MARK: Final = Struct(">qq")
_SETBACK: Final = Struct(">qqq")
#: Beyond this, the two oldest are merged.
_SETBACKS_MAX: Final = 32


class Setback(NamedTuple):
    """From `revision` on, clocks showed as little as `lowest`, until a revision had a time after `highest`."""

    revision: int
    lowest: int
    highest: int


class RevisionTimes:
    """`last` is the newest second that has a revision; 0 if there is none."""

    def __init__(self) -> None:
        self.last = 0
        self._revisions = array("q")
        self._stamps = array("q")
        self._setbacks: list[Setback] = []

    def load(self, pages: Iterable[tuple[bytes, bytes]], setbacks: bytes | None = None) -> None:
        self._setbacks = [Setback(each[0], each[1], each[2]) for each in _SETBACK.iter_unpack(setbacks or b"")]
        for _, page in pages:
            for revision, stamp in _MARK.iter_unpack(page):
                self._revisions.append(revision)
                self._stamps.append(stamp)
                self.last = stamp >> 1

    # -- changes

    def record(self, revision: int, second: int, batch: WriteBatch) -> None:
        """A revision was made in a second after `last`."""
        self._mark(revision, second << 1, batch)
        self.last = second

    def record_setback(self, revision: int, second: int, batch: WriteBatch) -> None:
        """A revision was made by a clock that is more than the tolerance behind `last`."""
        setbacks, new = self._setbacks, Setback(revision, second, self.last)
        if setbacks and setbacks[-1].highest == self.last and setbacks[-1].lowest <= second:
            return
        # The earlier one's marks may be wrong, so they cannot limit this one.
        while setbacks and self._marks_until(setbacks[-1].highest) >= self._marks_until(new.lowest):
            new = _merged(setbacks.pop(), new)
        setbacks.append(new)
        if len(setbacks) > _SETBACKS_MAX:
            setbacks[:2] = [_merged(setbacks[0], setbacks[1])]
        batch.put(meta.BUCKET, SETBACKS_KEY, b"".join([_SETBACK.pack(*each) for each in setbacks]))

    def forget_setbacks(self, batch: WriteBatch) -> None:
        if self._setbacks:
            self._setbacks = []
            batch.delete(meta.BUCKET, SETBACKS_KEY)

    def interrupt(self, revision: int, batch: WriteBatch) -> None:
        """Revisions from this one up to the next mark have no time, because they were not made from stamped entries."""
        if self._stamps and not self._stamps[-1] & 1:
            self._mark(revision, self._stamps[-1] | 1, batch)

    def _mark(self, revision: int, stamp: int, batch: WriteBatch) -> None:
        revisions, stamps = self._revisions, self._stamps
        if revisions and revisions[-1] == revision:  # an interruption without revisions
            stamps[-1] = stamp
        else:
            revisions.append(revision)
            stamps.append(stamp)
        start = (len(revisions) - 1) // _PAGE_MARKS * _PAGE_MARKS
        page = b"".join([_MARK.pack(revisions[i], stamps[i]) for i in range(start, len(revisions))])
        batch.put(BUCKET, _PAGE_KEY.pack(revisions[start]), page)

    def compact(self, revision: int, second: int, batch: WriteBatch) -> None:
        """Drop the pages before `revision`, for a compaction that was proposed at `second` (0: unknown).

        A mark from a clock that was far ahead would stop the time until then, so it ends with its history.
        """
        covering = bisect_right(self._revisions, revision) - 1
        if covering == len(self._revisions) - 1 and 0 < second < self.last - SKEW_MAX_S:
            self.clear(batch)
        elif covering > 0:
            self._drop(covering // _PAGE_MARKS * _PAGE_MARKS, batch)

    def clear(self, batch: WriteBatch) -> None:
        self._drop(len(self._revisions), batch)
        self.forget_setbacks(batch)
        self.last = 0

    def _drop(self, count: int, batch: WriteBatch) -> None:
        for start in range(0, count, _PAGE_MARKS):
            batch.delete(BUCKET, _PAGE_KEY.pack(self._revisions[start]))
        del self._revisions[:count]
        del self._stamps[:count]

    # -- reads; the caller checks whether a revision is compacted or in the future

    def second_of(self, revision: int) -> int | None:
        """The second in which the revision was made; None if that is unknown."""
        covering = bisect_right(self._revisions, revision) - 1
        return None if covering < 0 else self._second(covering)

    def _second(self, mark: int) -> int | None:
        stamp: int = self._stamps[mark]
        return None if stamp & 1 else stamp >> 1

    def revision_at(self, second: int, current: int) -> int | None:
        """The last revision that was made before this second began; None if that is unknown."""
        after = bisect_left(self._stamps, second << 1)
        is_last = after == len(self._stamps)
        revision = self._revision_before(after, current)
        if revision == 1 or (not is_last and self._second(after) == second) or self.second_of(revision) is not None:
            return revision
        return None

    def candidates(self, second: int, current: int, now: int) -> tuple[int, int] | None:
        """The first and the last revision that this second may mean, if a wrong clock makes it ambiguous.

        Either the clock was ahead before a setback, or it was behind during it. So the doubt extends from the last mark
        before both readings to the first one after both. `now` is one more reading.
        """
        present = [Setback(current + 1, now, self.last)] if now < self.last - TOLERANCE_S else []
        after, found = self._marks_until(second - 1), []
        for each in self._setbacks + present:
            end = self._marks_until(each.highest)
            if self._marks_until(each.lowest) <= after <= end:
                found += [each.revision - 1, self._revision_before(after, current), self._revision_before(end, current)]
        return (min(found), max(found)) if found and min(found) < max(found) else None

    def _marks_until(self, second: int) -> int:
        return bisect_right(self._stamps, second << 1 | 1)

    def _revision_before(self, mark: int, current: int) -> int:
        revision: int = current if mark == len(self._revisions) else self._revisions[mark] - 1
        return revision

    def oldest_second(self, compact_revision: int) -> int | None:
        """The first second at which the state can still be read; None if no time is known."""
        second = self.second_of(compact_revision)
        if second is not None:
            return second + 1
        later = range(bisect_right(self._revisions, compact_revision), len(self._revisions))
        return next((found for found in map(self._second, later) if found is not None), None)


def _merged(older: Setback, newer: Setback) -> Setback:
    return Setback(older.revision, min(older.lowest, newer.lowest), newer.highest)


def interrupted(pages: Sequence[tuple[bytes, bytes]], revision: int) -> list[tuple[bytes, bytes]]:
    """The pages of a state at `revision`, for a copy whose next revisions may be made without times."""
    times, batch = RevisionTimes(), WriteBatch()
    times.load(pages[-1:])
    times.interrupt(revision + 1, batch)
    changed = {key: page for key, page in batch.pairs.get(BUCKET, {}).items() if page is not None}
    return sorted((dict(pages) | changed).items())


def check_page(key: bytes, page: bytes) -> None:
    """Raises ValueError."""
    if not 0 < len(page) <= _PAGE_MARKS * _MARK.size or len(page) % _MARK.size or page[: _PAGE_KEY.size] != key:
        raise ValueError(f"an invalid page of revision times, with {len(page)} bytes")


def check_setbacks(stored: bytes) -> None:
    """Raises ValueError."""
    if len(stored) % _SETBACK.size:
        raise ValueError(f"an invalid list of clock setbacks, with {len(stored)} bytes")
