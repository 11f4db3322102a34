"""Decides what a folder can restore, for status, restore, revert, the metrics and expiry.

It uses the files' names, and what reading some of them has shown (inspection.py). Pure, apart from the
functions that list them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from trimaran_backup.claims import Root
from trimaran_backup.clocks import Doubt, candidates, find_doubts, merged
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError, MixedHistoriesError
from trimaran_backup.files import read_head
from trimaran_backup.names import HEAD, ArchiveFile, FileKind, FolderName
from trimaran_backup.ranges import RestorePlan, find_ranges
from trimaran_backup.ranges import Target as Target
from trimaran_support.journal import Point

#: Returns the Unix time.
Clock = Callable[[], float]


class Finding(NamedTuple):
    """What is known of a file besides its name: why it cannot be used, or that the times of its entries go backwards."""

    problem: str = ""
    goes_backwards: bool = False


class Catalog:
    """A folder's files, and what they can restore. `now` is the reader's Unix time, one more clock to compare.

    Attributes:
        files: all that are listed, usable or not.
        head: None if that file is missing or damaged.
        tip: the newest point that was ever archived.
        ranges, doubts: a point can be restored if it is in one of the former, and is not a time in one of the latter.
        ends: by log index, a file that has the fingerprint of that entry in its name.
    """

    def __init__(
        self,
        folder: Destination,
        files: Iterable[ArchiveFile],
        head: ArchiveFile | None,
        findings: Mapping[ArchiveFile, Finding],
        now: int | None = None,
    ) -> None:
        self.folder = folder
        self.head = head
        self.files = sorted(files, key=lambda file: (file.first_index, file.end))
        self.findings = {file: findings[file] for file in self.files if file in findings}
        self.problems = {file: found.problem for file, found in self.findings.items() if found.problem}
        self._now = now
        self._named = [*self.files, *([head] if head else [])]
        self._points = sorted(file.end for file in self._named)
        self.ends = {file.end.index: file for file in self._named if file.end.fingerprint}
        self.tip = self._points[-1] if self._points else None
        self.ranges = find_ranges([file for file in self.files if file not in self.problems], self._points)
        self.doubts = self._find_doubts()

    @staticmethod
    def read(folder: Destination, clock: Clock | None = None) -> Catalog:
        """Build the catalog from the folder's head and listing. Blocks."""
        head = read_head(folder)  # first, so that the listing has all the files that it covers
        listed = listing(folder)
        cold = {file: Finding(problem) for name, problem in listed.items() if problem for file in _parsed([name])}
        return Catalog(folder, _parsed(listed), head, cold, None if clock is None else int(clock()))

    def with_findings(self, findings: Mapping[ArchiveFile, Finding]) -> Catalog:
        """A copy in which these findings replace the present ones."""
        return self if findings == self.findings else Catalog(self.folder, self.files, self.head, findings, self._now)

    def without_expired(self) -> Catalog:
        """Drops the files that were deleted since the listing, if a remaining snapshot replaces them. Blocks."""
        remaining = set(_parsed(listing(self.folder)))
        base = next((each for each in self.snapshots if each in remaining), None)
        expired = set(self.replaced_by(base) if base else ()) - remaining
        files = [file for file in self.files if file not in expired]
        return Catalog(self.folder, files, self.head, self.findings, self._now)

    def point_before(self, file: ArchiveFile) -> Point:
        """The last archived point before the file's entries; zeros if there is none."""
        at = bisect_left(self._points, file.first_index, key=lambda point: point.index)
        return self._points[at - 1] if at else Point(0, 0, 0, 0)

    def _find_doubts(self) -> list[Doubt]:
        present = [] if self.tip is None or self._now is None else [self.tip._replace(second=self._now)]
        doubts = find_doubts([*self._points, *present])
        for file in (each for each, found in self.findings.items() if found.goes_backwards):
            before, end = self.point_before(file), file.end
            doubts.append(Doubt(before.made, max(end.second, end.made), before.revision or 1, end.revision))
        return merged(doubts)

    @property
    def is_complete(self) -> bool:
        """Whether the newest point can be restored."""
        return bool(self.ranges) and self.tip is not None and self.ranges[-1].end.index == self.tip.index

    def plan(self, target: Target) -> RestorePlan:
        """Choose the files that restore `target`. Raises ArchiveError if the target cannot be restored."""
        self.check_origin()
        if target == Target():
            self._check_latest()
        if target.second is not None:
            self._check_clocks(target, target.second)
        for each in reversed(self.ranges):
            if target.is_within(each.start, each.end):
                return each.plan(target)
        raise ArchiveError(f"{self.folder} cannot restore {target}: {self._offer()}")

    def check_origin(self) -> None:
        """Raises MixedHistoriesError if the names show files from several histories."""
        advice = "keep the files of different clusters, and those from before and after a restore, in separate folders"
        for file in self._named:
            first = self._named[0]
            if file.folder_id != first.folder_id:
                raise MixedHistoriesError(
                    f"{self.folder} mixes the files of two stores, in {first} and {file}: {advice}"
                )
            self.check_entry(file.end.index, file.end.fingerprint, file)

    def check_entry(self, index: int, fingerprint: int, file: ArchiveFile) -> None:
        """Raises MixedHistoriesError if another file ends with a different entry than `file` has at that index."""
        if fingerprint and index in self.ends and self.ends[index].end.fingerprint != fingerprint:
            raise diverged(self.folder, file)

    def _check_latest(self) -> None:
        if not self.is_complete:
            raise ArchiveError(
                f"{self.folder} cannot restore its latest point, revision {self.tip.revision if self.tip else 'unknown'}, "
                "because files are missing or unusable, or the full snapshot after a gap is not finished: "
                f"{self._offer()}"
            )
        if self.head is None:
            raise ArchiveError(
                f"{self.folder}{HEAD} is missing or damaged, so the newest files may be missing too: {self._offer()}"
            )

    def _check_clocks(self, target: Target, second: int) -> None:
        if doubt := self.doubt_about(second):
            raise ArchiveError(
                f"{target} is ambiguous, because the clock of a member or of this machine was wrong: "
                f"{candidates(doubt, second, self._points)}. Use --to-rev"
            )

    def doubt_about(self, second: int) -> Doubt | None:
        return next((each for each in self.doubts if each.after_s < second <= each.until_s), None)

    def _offer(self) -> str:
        offer = f"with --to or --to-rev, it restores {', and '.join(map(str, self.ranges))}"
        return "\n".join([offer if self.ranges else "it has no usable full snapshot", *self.listed_problems()])

    def listed_problems(self, limit: int = 5) -> list[str]:
        problems = list(dict.fromkeys(self.problems.values()))
        return problems[:limit] + [f"and {len(problems) - limit} more unusable files"] * (len(problems) > limit)

    @property
    def has_snapshot(self) -> bool:
        """Whether any snapshot is listed, usable or not."""
        return any(file.kind is FileKind.SNAPSHOT for file in self.files)

    @property
    def snapshots(self) -> Sequence[ArchiveFile]:
        """The usable ones, in log order."""
        return [file for file in self.files if file.kind is FileKind.SNAPSHOT and file not in self.problems]

    def replaced_by(self, base: ArchiveFile) -> list[ArchiveFile]:
        """The files that no point from this snapshot on needs. Deleting them in order never leaves a gap."""
        index = base.end.index
        parallel = [each for each in self.ranges if each.end.index > index and base not in each.snapshots]
        kept = {file for each in parallel for file in (*each.snapshots, *each.changes)}
        older = [file for file in self.files if file.end.index <= index and file not in kept]
        # Another snapshot of the same state may be the one with the current key, and a kept head dates what follows.
        states = [file for file in older if file.kind is not FileKind.CHANGES and file.end.index < index]
        return states + [file for file in older if file.kind is FileKind.CHANGES]


def diverged(folder: Destination, file: ArchiveFile) -> MixedHistoriesError:
    return MixedHistoriesError(
        f"{folder}{file} does not match the other files: two clusters, such as copies of one data directory, have written "
        "to this folder. Move the other cluster's files away"
    )


def _parsed(names: Iterable[str]) -> list[ArchiveFile]:
    return list(filter(None, map(ArchiveFile.parse, names)))


def is_archive(names: Iterable[str]) -> bool:
    return any(FolderName.parse(name) or ArchiveFile.parse(name) for name in names)


def has_snapshot(destination: Destination, own_id: str = "") -> bool:
    """Whether the destination, or a folder other than `own_id`, has a snapshot. Blocks. Raises ArchiveError."""
    root = Root(listing(destination))
    folders = [destination.folder(str(name)) for name in reversed(root.folders.values()) if name.id != own_id]
    if _parsed(root.names):
        folders.append(destination)
    return any(Catalog.read(folder).has_snapshot for folder in folders)


def catalogs(destination: Destination, clock: Clock | None = None) -> list[Catalog]:
    """The catalog of each folder in the destination, which may be one itself, oldest first. Blocks. Raises ArchiveError."""
    root = Root(listing(destination))
    found = [Catalog.read(destination, clock)] if _parsed(root.names) else []
    for name in root.folders.values():
        catalog = Catalog.read(destination.folder(str(name)), clock)
        # A versioned bucket may still list a folder that was deleted. But the owner's folder must not be empty.
        if catalog.tip or root.claim_of(name.id) in root.claims[-1:] or listing(catalog.folder):
            found.append(catalog)
    if not found:
        raise ArchiveError(
            f"{destination} has no continuous backup: pass the cluster's --backup-url, or a folder in it"
        )
    return found


def only_catalog(destination: Destination, clock: Clock | None = None) -> Catalog:
    """The one folder with data. Blocks. Raises ArchiveError if there are several."""
    found = catalogs(destination, clock)
    found = [catalog for catalog in found if catalog.files] or found[-1:]
    if len(found) > 1:
        listed = "".join(
            f"\n  {each.folder}: {', '.join(map(str, each.ranges)) or 'no full snapshot'}" for each in found
        )
        raise ArchiveError(
            f"{destination} has several folders, from different clusters or from before and after a restore. "
            f"Pass one of them (`trimaran backup status URL` describes each):{listed}"
        )
    return found[0]
