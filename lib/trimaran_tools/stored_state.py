"""Offline work on a state store: fill it from a snapshot, apply log entries to it, and read its keys.

Owns what tools must not know: the formats of snapshots, entries and buckets. Entries go through the members' own state
machine, without a clock, so transactions stay whole and no lease expires that did not expire in the cluster.
Everything blocks, and may raise StorageError. Memory grows with the store's index, not with its values.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import BinaryIO, Final

from trimaran.hooks.storage import StateStore
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.store import SLICE_RECORDS, Store
from trimaran.order import ConfChange, Entry, EntryKind
from trimaran.state import leases, membership, times
from trimaran.state.dump import DumpError, read_parts
from trimaran.state.entry import EntryError, Kind, decode_entry
from trimaran.state.machine import ApplyResult, Machine
from trimaran_tools.value_cache import VALUE_CACHE_BYTES

#: A member warns if its clock is this far behind the latest revision, in seconds.
CLOCK_SKEW_MAX_S: Final = times.SKEW_MAX_S
#: A clock that goes back by more than this makes times ambiguous, in seconds.
CLOCK_TOLERANCE_S: Final = times.TOLERANCE_S
_EXPIRIES: Final = (Kind.LEADER_ONLY, Kind.LEASE_EXPIRE)


class ReplayError(Exception):
    """A snapshot or an entry is invalid, or from a newer release."""


def install_snapshot(snapshot: BinaryIO, state: StateStore) -> None:
    """Fill the empty `state` from a snapshot in trimaran's own format. Raises ReplayError."""
    try:
        state.install(*read_parts(snapshot))
    except DumpError as error:
        raise ReplayError(str(error)) from error


def member_count(state: StateStore) -> int:
    """The number of members in the cluster that had this state, including learners."""
    return len(list(state.scan(membership.MEMBERS_BUCKET)))


def proposed_second(entry: Entry) -> int:
    """When a normal entry with data was proposed, in Unix time; 0 if it has no time. Raises ReplayError."""
    try:
        return decode_entry(entry.data).second
    except EntryError as error:
        raise ReplayError(str(error)) from error


class Replay:
    """Applies the entries that follow the state in a store. Changes reach the store with `commit`.

    So a caller can apply an entry to see its effect, and discard it by calling `finish` without a commit.
    All methods may raise ReplayError.
    """

    def __init__(self, state: StateStore) -> None:
        self._state = state
        self._machine = Machine(state, VALUE_CACHE_BYTES, load_values=False)
        deque(self._machine.load_slices(), maxlen=0)
        if reason := self._machine.version.objection(self._machine.version.current):
            raise ReplayError(reason)
        self._committed_revision = self.revision

    @property
    def applied_index(self) -> int:
        """The index of the last applied entry, committed or not."""
        return self._machine.applied_index

    @property
    def revision(self) -> int:
        """The revision after the last applied entry, committed or not."""
        return self._machine.store.revision

    def apply(self, entry: Entry, revision_max: int | None = None) -> bool:
        """Apply the next entry. Returns False if it goes beyond `revision_max`, which must not be below `revision`.

        The store then has exactly that revision, and only `finish` may follow.
        """
        machine = self._machine
        try:
            if entry.kind is EntryKind.CONFIG:
                context = ConfChange.decode(entry.data).context
                machine.apply_config(entry.index, entry.term, context, machine.conf_state)
            elif entry.data and revision_max is not None:
                return self._apply_up_to(entry, revision_max)
            else:
                machine.apply(entry.index, entry.term, entry.data, answered=False)
        except EntryError as error:
            raise ReplayError(str(error)) from error
        return True

    def _apply_up_to(self, entry: Entry, revision: int) -> bool:
        """Only applying an entry shows whether it goes too far, so everything before it is committed first."""
        before = self.revision
        if before == revision or decode_entry(entry.data).kind in _EXPIRIES:
            self.commit()
        result = self._machine.apply(entry.index, entry.term, entry.data, answered=False)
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
        self._committed_revision = revision

    def commit(self) -> None:
        """Write all applied changes to the store, and complete any compaction. Until then they are held in memory."""
        machine = self._machine
        while True:
            batch = machine.take_batch()
            self._state.commit(batch)
            machine.store.committed(batch)
            if not machine.compacting:
                break
            machine.compaction_step(SLICE_RECORDS)
        machine.take_changes()
        self._committed_revision = self.revision

    def finish(self) -> int:
        """End the history at the last commit, and return the store's revision."""
        batch = WriteBatch()
        for key, page in times.interrupted(list(self._state.scan(times.BUCKET)), self._committed_revision)[-1:]:
            batch.put(times.BUCKET, key, page)
        self._state.commit(batch)
        return self._committed_revision


class StoredKeys:
    """The keys in a state store at its latest `revision`. `second` is the Unix time of that revision, or None."""

    def __init__(self, state: StateStore) -> None:
        self._store = Store(state, WriteBatch(), VALUE_CACHE_BYTES, load_values=False)
        self._store.load()
        self.revision = self._store.revision
        kept = times.RevisionTimes()
        kept.load(state.scan(times.BUCKET))
        self.second = kept.second_of(self.revision)

    def key_values(self, key: bytes, range_end: bytes) -> Iterator[bytes]:
        """Serialized KeyValues in key order; the bounds are those of a RangeRequest."""
        for part in self._store.range_slices(key, range_end):
            yield from part
