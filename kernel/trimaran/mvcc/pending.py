"""Records that are committed here, but possibly not yet stored in the view.

Combines the two, so that every reader sees one history. A view shows a prefix of the submitted batches, so records
missing there are newer than all it has.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Final

from trimaran.mvcc.errors import MissingRecord, StoreReplaced
from trimaran.mvcc.revision import Revision
from trimaran.mvcc.view import RevisionView

#: A slice of long work ends when it has read this many bytes of records from the view.
SLICE_BYTES: Final = 512 * 1024
#: Records per read of `page`. The view cannot limit a read by bytes, so the first is small and the sizes found decide.
_FIRST_READ_RECORDS: Final = 4
_READ_RECORDS: Final = 32

_position: Final = attrgetter("position")


class Pending:
    """An overlay of a RevisionView.

    Attributes:
        has_failed: a read of the view has raised an error, or has not found a record.
        on_failure: gets that error, and returns the one to raise instead.
    """

    __slots__ = ("_records", "_view", "has_failed", "on_failure")

    def __init__(self, view: RevisionView) -> None:
        self._view: RevisionView | None = view
        self._records: list[Revision] = []
        self.has_failed = False
        self.on_failure: Callable[[Exception], Exception] | None = None

    def __len__(self) -> int:
        return len(self._records)

    def detach(self) -> None:
        """The view is about to show another history: reads that need it raise StoreReplaced from now on."""
        self._view = None

    def _attached(self) -> RevisionView:
        if self._view is None:
            raise StoreReplaced
        return self._view

    def _failed(self, error: Exception) -> Exception:
        self.has_failed = True
        return error if self.on_failure is None else self.on_failure(error)

    def add(self, records: Iterable[Revision]) -> None:
        self._records += records

    def stored(self, last: Revision) -> None:
        """The view has every record up to `last`."""
        n = bisect_right(self._records, last.position, key=_position)
        del self._records[:n]

    def remove(self, positions: set[tuple[int, int]]) -> None:
        """Remove records that will never be stored in the view."""
        self._records = [record for record in self._records if record.position not in positions]

    def wire(self, main: int, sub: int) -> bytes:
        """The KeyValue at a position in the index. Raises MissingRecord."""
        i = bisect_left(self._records, (main, sub), key=_position)
        if i < len(self._records) and self._records[i].position == (main, sub):
            return self._records[i].wire
        view = self._attached()
        try:
            wire = view.revision(main, sub)
        except Exception as error:
            raise self._failed(error)  # noqa: B904 - it may be the same error
        if wire is None:
            raise self._failed(MissingRecord(main, sub))
        return wire

    def records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        """Up to `limit` records with (main, sub) >= start, ascending; fewer means the end.

        Records that a compaction has dropped may still be among them, below its revision.
        """
        view = self._attached()
        try:
            found = view.revisions(start, limit)
        except Exception as error:
            raise self._failed(error)  # noqa: B904 - it may be the same error
        if len(found) < limit and self._records:
            after = (found[-1].main, found[-1].sub + 1) if found else start
            i = bisect_left(self._records, after, key=_position)
            found = found + self._records[i : i + limit - len(found)]
        return found

    def page(self, start: tuple[int, int], limit: int) -> tuple[list[Revision], bool]:
        """Like `records`, but stops after about SLICE_BYTES. Also returns whether more records may follow."""
        found: list[Revision] = []
        size, wanted = 0, _FIRST_READ_RECORDS
        while len(found) < limit and size < SLICE_BYTES:
            wanted = min(wanted, limit - len(found))
            part = self.records(start, wanted)
            found += part
            if len(part) < wanted:
                return found, False
            sizes = [len(record.wire) for record in part]
            size += sum(sizes)
            wanted = min(_READ_RECORDS, 1 + SLICE_BYTES // (1 + max(sizes)))
            start = (part[-1].main, part[-1].sub + 1)
        return found, True
