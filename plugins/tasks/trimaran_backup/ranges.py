"""Which points a set of intact files can restore, and which of the files a point needs. Pure.

A range begins at a snapshot, and continues as far as the changes after it are contiguous. Files may overlap, because two
members can archive concurrently. Files are ordered by their position in the log, never by their times.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from trimaran_backup.names import ArchiveFile, FileKind
from trimaran_support.journal import Point
from trimaran_support.times import format_time


class Target(NamedTuple):
    """A revision, the state before a second began, or that after a log entry. With none of them, the latest point."""

    revision: int | None = None
    second: int | None = None
    log_index: int | None = None

    def __str__(self) -> str:
        if self.revision is not None:
            return f"revision {self.revision}"
        if self.log_index is not None:
            return f"log index {self.log_index}"
        return "the latest point" if self.second is None else format_time(self.second)

    def is_within(self, start: Point, end: Point) -> bool:
        if self.revision is not None:
            return start.revision <= self.revision <= end.revision
        if self.log_index is not None:
            return start.index <= self.log_index <= end.index
        return self.second is None or start.second <= self.second <= end.second

    def needs_more_than(self, point: Point) -> bool:
        if self.revision is not None:
            return point.revision <= self.revision
        if self.log_index is not None:
            return point.index < self.log_index
        return self.second is None or point.made < self.second


class RestorePlan(NamedTuple):
    """The files that restore one point: a snapshot, and the changes to apply to it."""

    snapshot: ArchiveFile
    changes: list[ArchiveFile]


class Range(NamedTuple):
    """All points from its first snapshot to `end` can be restored."""

    snapshots: list[ArchiveFile]
    changes: list[ArchiveFile]
    end: Point

    @property
    def start(self) -> Point:
        starts = [_start_of(each) for each in self.snapshots]
        return starts[0]._replace(second=min(each.second for each in starts))

    def __str__(self) -> str:
        start, end = self.start, self.end
        times = f" ({format_time(start.second)} to {format_time(end.second)})" if start.second <= end.second else ""
        return f"revisions {start.revision} to {end.revision}{times}"

    def plan(self, target: Target) -> RestorePlan:
        """For a target within the range. Of overlapping files, it takes those that reach furthest."""
        snapshot = next(each for each in reversed(self.snapshots) if target.is_within(_start_of(each), self.end))
        needed: list[ArchiveFile] = []
        before = reached = snapshot.end
        for file in self.changes:
            if file.end.index > reached.index and target.needs_more_than(reached):
                if needed and file.first_index <= before.index + 1:
                    needed.pop()
                else:
                    before = reached
                needed.append(file)
                reached = file.end
        return RestorePlan(snapshot, needed)


def _start_of(snapshot: ArchiveFile) -> Point:
    """A snapshot may have some changes of its own second, so the first second that it restores is the next."""
    end = snapshot.end
    return end._replace(second=max(end.second, end.made) + 1)


def find_ranges(intact: Sequence[ArchiveFile], points: Sequence[Point]) -> list[Range]:
    """`intact` is sorted by first index, which for a snapshot is its last. `points` are all that were archived."""
    # One restore cannot read both encrypted and unencrypted files.
    parts = [[file for file in intact if bool(file.key_id) is is_encrypted] for is_encrypted in (False, True)]
    ranges = [each._replace(end=_last_second(each.end, points)) for part in parts for each in _contiguous(part)]
    return sorted(ranges, key=lambda each: (each.end.index, each.snapshots[-1].end))


def _contiguous(files: list[ArchiveFile]) -> list[Range]:
    snapshots = [file for file in files if file.kind is FileKind.SNAPSHOT]
    changes = [file for file in reversed(files) if file.kind is FileKind.CHANGES]
    ranges: list[Range] = []
    for snapshot in snapshots:
        is_new = not ranges or ranges[-1].end.index < snapshot.end.index
        held, following, end = Range([], [], snapshot.end) if is_new else ranges.pop()
        held.append(snapshot)
        end = max(end, snapshot.end)
        while changes and changes[-1].first_index <= end.index + 1:
            following.append(changes.pop())
            end = max(end, following[-1].end)
        ranges.append(Range(held, following, end))
    return ranges


def _last_second(end: Point, points: Sequence[Point]) -> Point:
    """The archiving member's clock says until when nothing more happened, unless a later revision has an earlier time."""
    idle_until = max(point.second for point in points if point.index == end.index)
    later = [point.made for point in points if point.made and point.revision > end.revision]
    return end._replace(second=min([idle_until, *later]))
