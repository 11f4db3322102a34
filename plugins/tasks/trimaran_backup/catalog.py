"""What a timeline's files can restore, and which of them a point needs. Pure, apart from the functions that list them.

A range begins at a snapshot, and continues as far as the changes after it are contiguous. Files may overlap, because two
members can briefly archive concurrently.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from trimaran_backup.destination import Destination
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_head
from trimaran_backup.names import HEAD, ArchiveFile, FileKind, Timeline
from trimaran_support.journal import Point
from trimaran_support.times import format_time


class Target(NamedTuple):
    """A revision, or the state before a second began. With neither, the latest point."""

    revision: int | None = None
    second: int | None = None

    def __str__(self) -> str:
        if self.revision is not None:
            return f"revision {self.revision}"
        return "the latest point" if self.second is None else format_time(self.second)


class Range(NamedTuple):
    """All points from its first snapshot to `end` can be restored."""

    snapshots: list[ArchiveFile]
    changes: list[ArchiveFile]
    end: Point

    @property
    def start(self) -> Point:
        """A snapshot may have some changes of its own second, so the first second that it restores is the next."""
        first = self.snapshots[0].end
        return first._replace(second=max(first.second, first.made) + 1)

    def __str__(self) -> str:
        start, end = self.start, self.end
        times = f" ({format_time(start.second)} to {format_time(end.second)})" if start.second <= end.second else ""
        return f"revisions {start.revision} to {end.revision}{times}"


class Plan(NamedTuple):
    snapshot: ArchiveFile
    changes: list[ArchiveFile]


class Catalog:
    """`head` is None if that file is missing or damaged. `tip` is the newest point that was ever archived."""

    def __init__(self, folder: Destination, files: Iterable[ArchiveFile], head: ArchiveFile | None) -> None:
        self.folder = folder
        self.head = head
        self.files = sorted(files, key=lambda file: (file.first_index, file.end))
        points = [file.end for file in (*self.files, *([head] if head else []))]
        self.tip = max(points, default=None)
        # One restore cannot read both encrypted and unencrypted files.
        parts = [[file for file in self.files if bool(file.key_id) is is_encrypted] for is_encrypted in (False, True)]
        self.ranges = sorted(
            (each for part in parts for each in _ranges(part)),
            key=lambda each: (each.end.index, each.snapshots[-1].end),
        )
        if self.ranges and self.tip is not None and self.ranges[-1].end.index == self.tip.index:
            self.ranges[-1] = self.ranges[-1]._replace(end=self.tip)

    @staticmethod
    def read(folder: Destination) -> Catalog:
        """Blocks."""
        names = folder.names()
        head = read_head(folder) if HEAD in names else None
        files = _parsed(names)
        if head is not None and all(file.end.index < head.end.index for file in files):
            files = _parsed(folder.names())  # the head may be newer than the first listing
        return Catalog(folder, files, head)

    @property
    def is_complete(self) -> bool:
        """Whether the newest point can be restored."""
        return bool(self.ranges) and self.ranges[-1].end == self.tip

    def plan(self, target: Target) -> Plan:
        """Raises ArchiveError if the target cannot be restored."""
        self.check_origin()
        if target == Target():
            self.check_latest()
        for each in reversed(self.ranges):
            usable = [snapshot for snapshot in each.snapshots if _is_before(snapshot.end, target)]
            if usable and self._reaches(each.end, target):
                return Plan(usable[-1], _needed(each.changes, usable[-1].end, target))
        raise ArchiveError(f"{self.folder} cannot restore {target}: {self._offer()}")

    def _reaches(self, end: Point, target: Target) -> bool:
        if target.revision is not None:
            return end.revision >= target.revision
        if target.second is None or end.made >= target.second:
            return True
        # Only the archiving member's clock says that nothing happened until then, unless a later file disagrees.
        is_overtaken = any(
            0 < file.end.made < target.second and file.end.revision > end.revision for file in self.files
        )
        return end.second >= target.second and not is_overtaken

    def check_origin(self) -> None:
        """Raises ArchiveError if the files are from several histories."""
        files = [*self.files, *([self.head] if self.head else [])]
        advice = "keep the files of different clusters, and those from before and after a restore, in separate folders"
        ends: dict[int, ArchiveFile] = {}
        for file in files:
            same_end = ends.setdefault(file.end.index, file) if file.end.fingerprint else file
            if file.timeline_id != files[0].timeline_id:
                raise ArchiveError(f"{self.folder} mixes two histories, in {files[0]} and {file}: {advice}")
            if same_end.end.fingerprint != file.end.fingerprint:
                raise diverged(self.folder, file)

    def check_latest(self) -> None:
        """Raises ArchiveError unless the newest point is known and can be restored."""
        if not self.is_complete:
            raise ArchiveError(
                f"{self.folder} cannot restore its latest point, revision {self.tip.revision if self.tip else 'unknown'}, "
                f"because files are missing, or the full snapshot after a gap is not finished: {self._offer()}"
            )
        if self.head is None:
            raise ArchiveError(
                f"{self.folder}{HEAD} is missing or damaged, so the newest files may be missing too: {self._offer()}"
            )

    def _offer(self) -> str:
        if not self.ranges:
            return "it has no full snapshot"
        return f"with --to or --to-rev, it restores {', and '.join(map(str, self.ranges))}"

    def expired(self, now: int, retention_s: float, snapshot_interval_s: float) -> list[ArchiveFile]:
        """The files that no point within the retention needs. Deleting them in order never leaves a gap.

        A clock that jumps ahead must not expire everything, so the time counts only as far as the snapshots confirm it.
        """
        snapshots = [file for file in self.files if file.kind is FileKind.SNAPSHOT]
        confirmed = max(
            (file.end.second for file in snapshots if file.end.second <= now - snapshot_interval_s), default=0
        )
        oldest_s = min(now, confirmed + 2 * snapshot_interval_s) - retention_s
        old = [file for file in snapshots if file.end.second < oldest_s]
        if not old:
            return []
        changes = [file for file in self.files if file.kind is FileKind.CHANGES and file.end.index <= old[-1].end.index]
        return old[:-1] + changes


def diverged(folder: Destination, file: ArchiveFile) -> ArchiveError:
    return ArchiveError(
        f"{folder}{file} does not match the other files: two clusters, such as copies of one data directory, have written "
        "to this folder. Move the other cluster's files away"
    )


def _parsed(names: Iterable[str]) -> list[ArchiveFile]:
    return [file for file in map(ArchiveFile.parse, names) if file is not None and file.kind is not FileKind.HEAD]


def _ranges(files: list[ArchiveFile]) -> list[Range]:
    """`files` are sorted by their first index, which for a snapshot is its last."""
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


def _is_before(snapshot: Point, target: Target) -> bool:
    if target.revision is not None:
        return snapshot.revision <= target.revision
    return target.second is None or max(snapshot.second, snapshot.made) < target.second


def _needed(changes: list[ArchiveFile], start: Point, target: Target) -> list[ArchiveFile]:
    """The files after `start`, up to the first that goes beyond the target."""
    needed: list[ArchiveFile] = []
    for file in changes:
        if file.end.index > start.index:
            needed.append(file)
            is_past_revision = target.revision is not None and file.end.revision > target.revision
            if is_past_revision or (target.second is not None and file.end.made >= target.second):
                break
    return needed


def timelines(names: Iterable[str]) -> list[Timeline]:
    """Oldest first."""
    return sorted(filter(None, map(Timeline.parse, names)))


def is_archive(names: Iterable[str]) -> bool:
    return any(Timeline.parse(name) or ArchiveFile.parse(name) for name in names)


def catalogs(destination: Destination) -> list[Catalog]:
    """Those of the timelines in the destination, oldest first, or its own if it is one. Blocks. Raises ArchiveError."""
    names = destination.names()
    if not is_archive(names):
        raise ArchiveError(
            f"{destination} has no continuous backup: pass the cluster's --backup-url, or a folder in it"
        )
    folders = [destination] * bool(_parsed(names)) + [destination.folder(str(each)) for each in timelines(names)]
    return [Catalog.read(folder) for folder in folders]


def only_catalog(destination: Destination) -> Catalog:
    """The one timeline with data. Blocks. Raises ArchiveError if there are several."""
    found = catalogs(destination)
    found = [catalog for catalog in found if catalog.files] or found[-1:]
    if len(found) > 1:
        listed = "".join(
            f"\n  {each.folder}: {', '.join(map(str, each.ranges)) or 'no full snapshot'}" for each in found
        )
        raise ArchiveError(
            f"{destination} has several histories, from different clusters or from before and after a restore. "
            f"Pass one of them:{listed}"
        )
    return found[0]
