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
    """The state store has the result. The machine may be one entry further, whose changes are never committed."""

    def __init__(self, catalog: Catalog, target: Target, state: StateStore) -> None:
        self._folder = catalog.folder
        self._target = target
        self._state = state
        #: By index, the files that end there. This also checks those that overlap, and are not read.
        self._ends = {file.end.index: file for file in catalog.files if file.end.fingerprint}
        self._machine = Machine(state)
        deque(self._machine.load_slices(), maxlen=0)
        if reason := self._machine.version.objection(self._machine.version.current):
            raise EntryError(reason)
        self._fingerprint = 0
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
        if entry.kind is EntryKind.CONFIG:
            machine.apply_config(entry.index, entry.term, ConfChange.decode(entry.data).context, machine.conf_state)
            return True
        if entry.data:
            # An entry is not newer than its file, whatever its proposer's clock said.
            if second is not None and file.end.second >= second and not 0 < decode_entry(entry.data).second < second:
                self._commit()
                return False
            # Only applying an entry shows whether it goes beyond the revision.
            if revision is not None and file.end.revision > revision and self._may_pass(entry, revision):
                self._commit()
        result = machine.apply(entry.index, entry.term, entry.data, answered=False)
        if revision is not None and result.revision > revision:
            if self._revision < revision:
                self._commit_part(result, revision)
            return False
        if entry.index % _COMMIT_ENTRIES == 0:
            self._commit()
        return True

    def _may_pass(self, entry: Entry, revision: int) -> bool:
        return self._machine.store.revision == revision or decode_entry(entry.data).kind in _EXPIRIES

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
