"""Rebuilds the state at a point of an archive, offline: a snapshot, and then the log entries after it.

The entries go through the members' own state machine, without a clock, so transactions stay whole and no lease expires
that did not expire in the cluster. Invariant: the result is a state that the cluster had, or ArchiveError is raised.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import Final

from trimaran.hooks.storage import StateStore
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.store import SLICE_RECORDS
from trimaran.order import ConfChange, Entry, EntryKind
from trimaran.state import leases, times
from trimaran.state.dump import DumpError, read_parts
from trimaran.state.entry import EntryError, Kind, decode_entry
from trimaran.state.machine import ApplyResult, Machine
from trimaran_backup.catalog import Catalog, Plan, Target, diverged
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import LINK_BYTES, open_file
from trimaran_backup.names import ArchiveFile
from trimaran_encrypted import Keyring
from trimaran_support.journal import decode_entries, fingerprint
from trimaran_support.times import format_time
from trimaran_tools.value_cache import VALUE_CACHE_BYTES

#: Files that are downloaded ahead: most are small, so the time goes to round trips.
_AHEAD: Final = 8
_COMMIT_ENTRIES: Final = 10_000
_EXPIRIES: Final = (Kind.LEADER_ONLY, Kind.LEASE_EXPIRE)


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
            state.install(*read_parts(snapshot))
        run = _Replay(catalog, target, state)
        run.check(plan.snapshot)
        with closing(_bodies(catalog, plan.changes, keys)) as bodies:
            for done, file in enumerate(plan.changes, 1):
                progress(done)
                if not run.apply_file(file, next(bodies)):
                    break
    except (DumpError, EntryError) as error:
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


class _Replay:
    """The state store has the result. The machine may be further, with changes that are never committed.

    Only applying an entry shows whether it makes a revision beyond the target, so everything before it is committed first.
    """

    def __init__(self, catalog: Catalog, target: Target, state: StateStore) -> None:
        self._folder = catalog.folder
        self._target = target
        self._state = state
        #: By index, the files that end there. This also checks those that overlap, and are not read.
        self._ends = {file.end.index: file for file in catalog.files if file.end.fingerprint}
        self._machine = Machine(state, VALUE_CACHE_BYTES, load_values=False)
        deque(self._machine.load_slices(), maxlen=0)
        if reason := self._machine.version.objection(self._machine.version.current):
            raise EntryError(reason)
        self._fingerprint = 0
        #: An entry from the target's second or later was applied. It counts only if an earlier revision follows it.
        self._is_held = False
        self._revision = self._machine.store.revision

    def check(self, file: ArchiveFile) -> None:
        """The state must be at the end of this file."""
        machine = self._machine
        if (machine.applied_index, machine.store.revision) != (file.end.index, file.end.revision):
            raise diverged(self._folder, file)
        self._fingerprint = file.end.fingerprint

    def apply_file(self, file: ArchiveFile, body: bytes) -> bool:
        """False once the target is reached."""
        machine, link = self._machine, int.from_bytes(body[:LINK_BYTES])
        applied = machine.applied_index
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
        machine, (revision, second) = self._machine, self._target
        if entry.index % _COMMIT_ENTRIES == 0:
            self._commit()
        if entry.kind is EntryKind.CONFIG:
            machine.apply_config(entry.index, entry.term, ConfChange.decode(entry.data).context, machine.conf_state)
        elif entry.data and second is not None:
            return self._apply_before(entry, file, second)
        elif entry.data and revision is not None and file.end.revision > revision:
            return self._apply_up_to(entry, revision)
        else:
            machine.apply(entry.index, entry.term, entry.data, answered=False)
        return True

    def _apply_before(self, entry: Entry, file: ArchiveFile, second: int) -> bool:
        """The times of the revisions decide, as for `get --at`. An entry without a time has that of its file."""
        machine, before = self._machine, self._machine.store.revision
        proposed = decode_entry(entry.data).second or file.end.second
        if proposed >= second:
            self._commit()
            self._is_held = True
        if machine.apply(entry.index, entry.term, entry.data, answered=False).revision == before:
            return True
        if proposed >= second > file.end.second and proposed > file.end.second + times.SKEW_MAX_S:
            raise ArchiveError(
                f"cannot tell what happened before {format_time(second)}, because a member's clock was wrong: revision "
                f"{before + 1} has the time {format_time(proposed)}, but was archived at {format_time(file.end.second)}. "
                "Use --to-rev"
            )
        self._is_held = proposed >= second
        return not self._is_held

    def _apply_up_to(self, entry: Entry, revision: int) -> bool:
        machine = self._machine
        if machine.store.revision == revision or decode_entry(entry.data).kind in _EXPIRIES:
            self._commit()
        before = machine.store.revision
        result = machine.apply(entry.index, entry.term, entry.data, answered=False)
        if before < revision < result.revision:
            self._commit_part(result, revision)
        return result.revision <= revision

    def _commit_part(self, expiry: ApplyResult, revision: int) -> None:
        """An expiry makes a revision for each of its leases. Keep those up to `revision`, and the other leases."""
        batch = self._machine.take_batch()
        batch.revisions[:] = [record for record in batch.revisions if record.main <= revision]
        for lease, _, revoked_at in expiry.expired or ():
            if revoked_at > revision:
                del batch.pairs[leases.BUCKET][lease.to_bytes(8, signed=True)]
        self._state.commit(batch)
        self._revision = revision

    def _commit(self) -> None:
        machine = self._machine
        if self._is_held:
            return
        while True:
            batch = machine.take_batch()
            self._state.commit(batch)
            machine.store.committed(batch)
            if not machine.compacting:
                break
            machine.compaction_step(SLICE_RECORDS)
        machine.take_changes()
        self._revision = machine.store.revision

    def finish(self) -> int:
        batch = WriteBatch()
        for key, page in times.interrupted(list(self._state.scan(times.BUCKET)), self._revision)[-1:]:
            batch.put(times.BUCKET, key, page)
        self._state.commit(batch)
        return self._revision
