"""How many old versions a store has, how large they are, and which compaction removes them.

A version is old from the revision that replaces or deletes it; a tombstone counts from its own. Running totals are kept at
some of these revisions, so no question reads the history. After a compaction between two of them, the results are
slightly too high. They are local estimates: no entry's effect depends on them.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from functools import partial
from typing import Final

from trimaran.mvcc.revision import Revision
from trimaran.mvcc.values import ENTRY_BYTES, is_stub

#: The totals are recorded once they have grown by either of these, which takes two bytes per small version.
_MARK_VERSIONS: Final = 16
_MARK_BYTES: Final = 4096


class OldVersions:
    """`stub_bytes` is the size to assume for a version whose value was not in memory when it became old."""

    def __init__(self) -> None:
        self._revision = self._count = self._bytes = self._stubs = 0
        self._marked_count = self._marked_bytes = 0
        #: About how many the last compaction removes.
        self.last_compacted = 0
        # The first mark has the totals of what is compacted.
        self._revision_marks = array("q", [0])
        self._count_marks = array("q", [0])
        self._byte_marks = array("q", [0])
        self._stub_marks = array("q", [0])

    def add(self, record: Revision, prev: bytes) -> None:
        """The next record that replaces a KeyValue or a stub."""
        if record.main != self._revision:
            if self._count - self._marked_count >= _MARK_VERSIONS or self._bytes - self._marked_bytes >= _MARK_BYTES:
                self._mark()
            self._revision = record.main
        self._count += 1
        if is_stub(prev):
            self._stubs += 1
        else:
            self._bytes += len(prev) + ENTRY_BYTES
        if record.tombstone:
            self._count += 1
            self._bytes += len(record.key) + ENTRY_BYTES

    def _mark(self) -> None:
        self._marked_count, self._marked_bytes = self._count, self._bytes
        self._revision_marks.append(self._revision)
        self._count_marks.append(self._count)
        self._byte_marks.append(self._bytes)
        self._stub_marks.append(self._stubs)

    def compact(self, revision: int) -> None:
        if revision >= self._revision:
            self._mark()
        passed = max(0, bisect_right(self._revision_marks, revision) - 1)
        self.last_compacted = self._count_marks[passed] - self._count_marks[0]
        for marks in (self._revision_marks, self._count_marks, self._byte_marks, self._stub_marks):
            del marks[:passed]

    def totals(self) -> list[list[int]]:
        """Everything that it knows, for `restore`."""
        running = [self._revision, self._count, self._bytes, self._stubs, self._marked_count, self._marked_bytes]
        marks = self._revision_marks, self._count_marks, self._byte_marks, self._stub_marks
        return [running, *[each.tolist() for each in marks]]

    def restore(self, totals: list[list[int]]) -> None:
        self._revision, self._count, self._bytes, self._stubs, self._marked_count, self._marked_bytes = totals[0]
        self._revision_marks, self._count_marks = array("q", totals[1]), array("q", totals[2])
        self._byte_marks, self._stub_marks = array("q", totals[3]), array("q", totals[4])

    @property
    def count(self) -> int:
        return self._count - self._count_marks[0]

    @property
    def stubs(self) -> int:
        return self._stubs - self._stub_marks[0]

    def size_bytes(self, stub_bytes: int) -> int:
        return self._bytes + self._stubs * stub_bytes - self._bytes_until(stub_bytes, 0)

    def _bytes_until(self, stub_bytes: int, mark: int) -> int:
        return self._byte_marks[mark] + self._stub_marks[mark] * stub_bytes

    def revision_keeping_count(self, count: int) -> int:
        """A compaction here leaves at least this many old versions, and few more."""
        return self._revision_marks[max(0, bisect_right(self._count_marks, self._count - count) - 1)]

    def revision_keeping_bytes(self, size_bytes: int, stub_bytes: int) -> int:
        """A compaction here leaves at most this many bytes of old versions, and not much less."""
        marks, dropped = len(self._revision_marks), self._bytes + self._stubs * stub_bytes - size_bytes
        mark = bisect_left(range(marks), dropped, key=partial(self._bytes_until, stub_bytes))
        return self._revision_marks[mark] if mark < marks else self._revision
