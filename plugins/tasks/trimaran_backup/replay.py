"""Rebuilds the state at a point of an archive, offline: a snapshot, and then the log entries after it.

Invariant: the result is a state that the cluster had, or ArchiveError is raised.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import Final

from trimaran.hooks.storage import StateStore
from trimaran.order import Entry, EntryKind
from trimaran_backup.catalog import Catalog, Plan, Target, diverged
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import LINK_BYTES, open_file
from trimaran_backup.names import ArchiveFile
from trimaran_encrypted import Keyring
from trimaran_support.journal import decode_entries, fingerprint
from trimaran_support.times import format_time
from trimaran_tools import CLOCK_SKEW_MAX_S, Replay, ReplayError, install_snapshot, proposed_second

#: Files that are downloaded ahead: most are small, so the time goes to round trips.
_AHEAD: Final = 8
_COMMIT_ENTRIES: Final = 10_000


def replay(
    catalog: Catalog,
    plan: Plan,
    target: Target,
    keys: Keyring | None,
    state: StateStore,
    progress: Callable[[int], None],
) -> int:
    """Fill the empty `state`, and return its revision. `progress` gets the number of files done. Blocks.

    Raises ArchiveError, StorageError.
    """
    try:
        with open_file(catalog.folder, plan.snapshot, keys) as (snapshot, _):
            install_snapshot(snapshot, state)
        run = _ArchiveReplay(catalog, target, state)
        run.check(plan.snapshot)
        with closing(_bodies(catalog, plan.changes, keys)) as bodies:
            for done, file in enumerate(plan.changes, 1):
                progress(done)
                if not run.apply_file(file, next(bodies)):
                    break
    except ReplayError as error:
        raise ArchiveError(f"cannot replay {catalog.folder}: {error}") from error
    return run.finish()


def _bodies(catalog: Catalog, files: list[ArchiveFile], keys: Keyring | None) -> Generator[bytes, None, None]:
    def read(file: ArchiveFile) -> bytes:
        with open_file(catalog.folder, file, keys) as (opened, size):
            return opened.read(size)

    with ThreadPoolExecutor(_AHEAD) as pool:
        pending: deque[Future[bytes]] = deque()
        for file in files:
            pending.append(pool.submit(read, file))
            if len(pending) == _AHEAD:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()


class _ArchiveReplay:
    """The state store has the result. The replay may be ahead, with changes that are never committed.

    Only applying an entry shows whether it makes a revision beyond the target, so everything before it is committed first.
    """

    def __init__(self, catalog: Catalog, target: Target, state: StateStore) -> None:
        self._folder = catalog.folder
        self._target = target
        self._replay = Replay(state)
        #: By index, the files that end there. This also checks those that overlap, and are not read.
        self._ends = {file.end.index: file for file in catalog.files if file.end.fingerprint}
        self._fingerprint = 0
        #: An entry from the target's second or later was applied. It counts only if an earlier revision follows it.
        self._is_held = False

    def check(self, file: ArchiveFile) -> None:
        """The state must be at the end of this file."""
        if (self._replay.applied_index, self._replay.revision) != (file.end.index, file.end.revision):
            raise diverged(self._folder, file)
        self._fingerprint = file.end.fingerprint

    def apply_file(self, file: ArchiveFile, body: bytes) -> bool:
        """False once the target is reached."""
        link = int.from_bytes(body[:LINK_BYTES])
        applied = self._replay.applied_index
        if file.end.index <= applied:
            return True
        for entry in decode_entries(body[LINK_BYTES:], file.first_index):
            if entry.index <= applied:
                link = fingerprint(entry)
                continue
            if entry.index == applied + 1 and link and self._fingerprint not in (0, link):
                raise diverged(self._folder, file)
            ending = self._ends.get(entry.index)
            if ending is not None and ending.end.fingerprint != fingerprint(entry):
                raise diverged(self._folder, ending)
            if not self._apply(entry, file):
                return False
        self.check(file)
        self._commit()
        return True

    def _apply(self, entry: Entry, file: ArchiveFile) -> bool:
        revision, second = self._target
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
        if proposed >= second > file.end.second and proposed > file.end.second + CLOCK_SKEW_MAX_S:
            raise ArchiveError(
                f"cannot tell what happened before {format_time(second)}, because a member's clock was wrong: revision "
                f"{before + 1} has the time {format_time(proposed)}, but was archived at {format_time(file.end.second)}. "
                "Use --to-rev"
            )
        self._is_held = proposed >= second
        return not self._is_held

    def _commit(self) -> None:
        if not self._is_held:
            self._replay.commit()

    def finish(self) -> int:
        return self._replay.finish()
