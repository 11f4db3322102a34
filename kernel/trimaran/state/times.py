"""The times of revisions: for each second with a change, a mark with its first revision.

Owns the bucket "times", which has the marks in pages. Knows no clock: each entry carries the second of its proposal.
Invariants: marks ascend in revision and in time, whatever the proposers' clocks do; the pages are equal on all members.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from struct import Struct
from typing import Final

from trimaran.mvcc.batch import WriteBatch

BUCKET: Final = "times"
#: A clock that is further behind the last mark than this is not just skewed: it, or an earlier one, is wrong.
SKEW_MAX_S: Final = 60

#: The last page is rewritten with each mark, and a compaction deletes whole pages.
_PAGE_MARKS: Final = 64
_PAGE_KEY: Final = Struct(">Q")  # the page's first revision
#: The first revision, and twice the second. One more means that the times from this revision on are unknown.
_MARK: Final = Struct(">qq")


class RevisionTimes:
    """`last` is the newest second that has a revision; 0 if there is none."""

    def __init__(self) -> None:
        self.last = 0
        self._revisions = array("q")
        self._stamps = array("q")

    def load(self, pages: Iterable[tuple[bytes, bytes]]) -> None:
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
        revision: int = current if is_last else self._revisions[after] - 1
        if revision == 1 or (not is_last and self._second(after) == second) or self.second_of(revision) is not None:
            return revision
        return None

    def oldest_second(self, compact_revision: int) -> int | None:
        """The first second at which the state can still be read; None if no time is known."""
        second = self.second_of(compact_revision)
        if second is not None:
            return second + 1
        later = range(bisect_right(self._revisions, compact_revision), len(self._revisions))
        return next((found for found in map(self._second, later) if found is not None), None)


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
