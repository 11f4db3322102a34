"""Rebuilds the state at a point of an archive, offline: installs a snapshot, and then applies the log entries after it.

For revision 150, it might install the snapshot of revision 100 and apply the entries from there. If that snapshot turns
out to be damaged, it starts again from an earlier one, provided that the archive has all the changes since.

Invariant: the result is a state that the cluster had, or ArchiveError is raised.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Final, NamedTuple

from trimaran.hooks.storage import StateStore
from trimaran.order import Entry, EntryKind
from trimaran_backup.catalog import Catalog, diverged
from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_backup.files import LINK_BYTES
from trimaran_backup.inspection import Inspector, Progress
from trimaran_backup.names import ArchiveFile
from trimaran_backup.ranges import RestorePlan, Target
from trimaran_support.journal import decode_entries
from trimaran_tools import Replay, ReplayError, install_snapshot, proposed_second

_COMMIT_ENTRIES: Final = 10_000


class Rebuilt(NamedTuple):
    """`point` names exactly this state, also later and on other machines. `problems` are those of the files avoided."""

    state: StateStore
    point: Target
    problems: list[str]


@contextmanager
def rebuilt(
    inspector: Inspector,
    target: Target,
    empty_state: Callable[[], AbstractContextManager[StateStore]],
    progress: Progress,
) -> Iterator[Rebuilt]:
    """If a file turns out to be unusable, this starts again with the others. Blocks. Raises ArchiveError, StorageError."""
    while True:
        plan = inspector.updated().plan(target)
        with empty_state() as state:
            try:
                point = _replay(inspector, plan, target, state, progress)
            except UnusableError:
                continue  # the inspector has noted it, so the next plan differs
            catalog = inspector.updated()
            catalog.plan(target)  # the entries may have shown that the time is ambiguous
            yield Rebuilt(state, point, catalog.listed_problems())
            return


def _replay(inspector: Inspector, plan: RestorePlan, target: Target, state: StateStore, progress: Progress) -> Target:
    try:
        with inspector.open(plan.snapshot) as (snapshot, _):
            install_snapshot(snapshot, state)
        run = _ArchiveReplay(inspector.catalog, target, state)
        run.end_file(plan.snapshot)
        with closing(inspector.map(inspector.changes, plan.changes)) as bodies:
            for done, file in enumerate(plan.changes, 1):
                progress(done)
                if not run.apply_file(file, next(bodies)):
                    return run.finish(is_passed=True)
        return run.finish(is_passed=False)
    except ReplayError as error:
        raise ArchiveError(f"cannot replay {inspector.catalog.folder}: {error}") from error


class _ArchiveReplay:
    """The state store has the result. The replay may be ahead, with changes that are never committed.

    Only applying an entry shows whether it makes a revision beyond the target, so everything before it is committed first.
    """

    def __init__(self, catalog: Catalog, target: Target, state: StateStore) -> None:
        self._folder = catalog.folder
        self._target = target
        self._replay = Replay(state)
        self._committed_index = 0
        #: An entry from the target's second or later was applied. It counts only if an earlier revision follows it.
        self._is_held = False

    def end_file(self, file: ArchiveFile) -> None:
        if (self._replay.applied_index, self._replay.revision) != (file.end.index, file.end.revision):
            raise diverged(self._folder, file)
        self._commit()

    def apply_file(self, file: ArchiveFile, body: bytes) -> bool:
        """False once the target is passed."""
        applied = self._replay.applied_index
        for entry in decode_entries(body[LINK_BYTES:], file.first_index):
            if entry.index > applied and not self._apply(entry, file):
                return False
        self.end_file(file)
        return True

    def _apply(self, entry: Entry, file: ArchiveFile) -> bool:
        revision, second, index = self._target
        if index is not None and entry.index > index:
            self._commit()
            return False
        if entry.index % _COMMIT_ENTRIES == 0:
            self._commit()
        if second is not None and entry.data and entry.kind is not EntryKind.CONFIG:
            return self._apply_before(entry, file, second)
        return self._replay.apply(entry, revision if revision is not None and file.end.revision > revision else None)

    def _apply_before(self, entry: Entry, file: ArchiveFile, second: int) -> bool:
        """The times of the revisions decide, as for `get --at`. An entry without a time has that of its file."""
        before = self._replay.revision
        proposed = proposed_second(entry) or file.end.second
        if proposed >= second:
            self._commit()
            self._is_held = True
        self._replay.apply(entry)
        if self._replay.revision == before:
            return True
        self._is_held = proposed >= second
        return not self._is_held

    def _commit(self) -> None:
        if not self._is_held:
            self._replay.commit()
            self._committed_index = self._replay.applied_index

    def finish(self, *, is_passed: bool) -> Target:
        """A revision is exact once the next one exists, and may be in the middle of an entry."""
        self._replay.finish()
        is_exact = is_passed and self._target.revision is not None
        return self._target if is_exact else Target(log_index=self._committed_index)
