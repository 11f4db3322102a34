"""Copies the records of a damaged state that verify, and finds out which ones are missing.

A record has two copies of its key and numbers, and a checksum for each. So a damaged one can often be rebuilt, or at
least shows its key. The checksums also list the records, but keep the entries of compacted ones for a while: only the
sum over all existing records tells those from lost ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import Final

from trimaran.api.wire import decode_kv, encode_tombstone, record_fields
from trimaran.hooks.storage import StateStore, index_records
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision, in_parts
from trimaran_cli.salvage.checksums import Checksums, Expected, term_of, wire_checksum
from trimaran_cli.salvage.report import DAMAGE, Position, Report
from trimaran_cli.salvage.stores import PART_BYTES, PART_RECORDS, DamagedState
from trimaran_sqlite.schema import MAIN_MAX, SUB_BITS, SUB_MAX

_END: Final = (MAIN_MAX + 1) << SUB_BITS
#: Records per read; few, because each may have megabytes.
_PAGE_RECORDS: Final = 64


@dataclass(slots=True)
class Missing:
    """What the scratch store lacks.

    Attributes:
        holes: the lost records, in order, each with its key if that is known.
        has_surplus: the records without a checksum were not part of the state.
        unlisted_until: further records are lost up to this revision, but it is unknown which; 0 for none.
        is_unbounded: further records may be lost at any revision.
        has_only_strays: its records come from a search of the file, which misses the latest ones.
    """

    holes: dict[Expected, bytes | None] = field(default_factory=dict)
    has_surplus: bool = False
    unlisted_until: int = 0
    is_unbounded: bool = False
    has_only_strays: bool = False


def write_records(scratch: StateStore, records: Iterable[Revision]) -> None:
    for part in in_parts(records, PART_RECORDS, PART_BYTES):
        batch = WriteBatch()
        batch.add(part)
        scratch.commit(batch)


def readable_records(store: StateStore, report: Report) -> Iterator[Revision]:
    """All that the store returns, which may be invalid or out of order. Continues after those that it cannot read."""
    start, limit = 0, _PAGE_RECORDS
    while start < _END:
        page = _page(store, start, limit, report)
        if page is None and limit > 1:
            limit = 1
        elif page is None:
            start = _next_readable(store, start, report)
        elif not page:
            return
        else:
            yield from page
            start, limit = _number(page[-1]) + 1, min(2 * limit, _PAGE_RECORDS)


def _number(record: Revision) -> int:
    return record.main << SUB_BITS | record.sub


def _page(store: StateStore, start: int, limit: int, report: Report) -> list[Revision] | None:
    """None if it cannot be read, or does not lead forward."""
    try:
        page = store.revisions((start >> SUB_BITS, start & SUB_MAX), limit)
    except DAMAGE as error:
        report.add_error(error)
        return None
    return None if page and _number(page[-1]) < start else page


def _next_readable(store: StateStore, bad: int, report: Report) -> int:
    """Doubles the step until a read succeeds, and then bisects: positions may have gaps of billions."""
    step = 1
    while bad + step < _END and _page(store, bad + step, 1, report) is None:
        bad, step = bad + step, 2 * step
    good = min(bad + step, _END)
    while good - bad > 1:
        middle = (bad + good) // 2
        bad, good = (middle, good) if _page(store, middle, 1, report) is None else (bad, middle)
    return good


class RecordCopy:
    """`compacted`: above this revision, every record that has a checksum must exist. None if that is unknown."""

    def __init__(self, state: DamagedState, checksums: Checksums, compacted: int | None, report: Report) -> None:
        self._store = state.store
        self._open_strays = state.open_strays
        self._may_have_removed = False
        self._checksums = checksums
        self._compacted = compacted
        self._report = report
        #: The sums over the records that were copied with a checksum, and without one.
        self._verified_total = self._unverified_total = 0
        self._unverified: set[Position] = set()
        #: What is known about records that do not verify: their keys, that they exist, and values with a wrong position.
        self._keys: dict[Position, bytes] = {}
        self._damaged: set[Position] = set()
        self._misplaced: dict[int, bytes] = {}

    def run(self, scratch: StateStore) -> Missing:
        write_records(scratch, filter(None, map(self._verified, readable_records(self._store, self._report))))
        if self._deficit() != 0:
            write_records(scratch, filter(None, map(self._looked_up, self._checksums.not_found())))
        if self._deficit() != 0:
            self._copy_strays(scratch)
        if self._checksums.summary is None and not (self._verified_total or self._unverified):
            # Neither the records nor their list could be read. The report then doubts every key.
            with closing(self._open_strays(lambda _: True)) as strays:
                write_records(scratch, filter(None, map(self._verified, readable_records(strays, self._report))))
            return replace(self._missing(), has_only_strays=True)
        return self._missing()

    def _copy_strays(self, scratch: StateStore) -> None:
        """A stray record that a compaction may have removed could bring back a deleted key.

        So those are taken only if they complete the sum, or if nothing else could be read.
        """
        wanted = {each.position: each for each in self._checksums.not_found() if each.position not in self._unverified}
        if not wanted:
            return
        has_nothing = not self._verified_total
        with closing(self._open_strays(wanted.__contains__)) as strays:

            def found() -> Iterator[tuple[Expected, Revision]]:
                for record in readable_records(strays, self._report):
                    if wanted[record.position].matches(record):
                        yield wanted[record.position], record

            terms = sum(each.term for each, _ in found() if not self._must_exist(each))
            terms += sum(each.term for each in wanted.values() if self._must_exist(each))
            takes_all = has_nothing or terms + self._unverified_total == self._deficit()
            self._may_have_removed = has_nothing
            taken = (self._take(each, record) for each, record in found() if takes_all or self._must_exist(each))
            write_records(scratch, filter(None, taken))

    def _deficit(self) -> int | None:
        summary = self._checksums.summary
        return None if summary is None else summary.records - self._verified_total

    def _verified(self, record: Revision) -> Revision | None:
        if not _has_valid_types(record):
            return None
        expected = self._checksums.expected(record.position) if 0 < _number(record) < _END else None
        if expected is not None and expected.matches(record):
            return self._take(expected, record)
        if expected is not None and (rebuilt := self._rebuilt(expected, record)) is not None:
            return self._take(expected, rebuilt)
        is_sound = expected is None and 0 < _number(record) < _END and _is_consistent(record)
        if is_sound and record.position not in self._unverified:
            self._unverified.add(record.position)
            self._unverified_total += term_of(record)
            return record
        self._misplaced[wire_checksum(record.wire)] = record.wire
        self._report.add_error(f"revision {record.main}.{record.sub} is damaged")
        return None

    def _take(self, expected: Expected, record: Revision) -> Revision | None:
        if not self._checksums.mark_found(expected) or record.position in self._unverified:
            return None
        self._verified_total += expected.term
        return record

    def _rebuilt(self, expected: Expected, damaged: Revision) -> Revision | None:
        self._damaged.add(expected.position)
        as_tombstone = Revision(*expected.position, damaged.key, 0, 0, 0, True, encode_tombstone(damaged.key))
        for candidate in filter(None, (damaged, as_tombstone, _from_wire(expected, damaged.wire))):
            if expected.matches(candidate):
                return candidate
            if expected.has_fields(candidate):
                self._keys[expected.position] = candidate.key
        return None

    def _looked_up(self, expected: Expected) -> Revision | None:
        """A scan may have skipped the record, or found it elsewhere. An index without values may still have its key."""
        moved = _from_wire(expected, self._misplaced.get(expected.wire, b""))
        if moved is not None and expected.matches(moved):
            return self._take(expected, moved)
        for read in (self._read_wire, self._read_index):
            try:
                found = read(expected)
            except DAMAGE as error:
                self._report.add_error(error)
                self._damaged.add(expected.position)
                continue
            if found is not None and (rebuilt := self._rebuilt(expected, found)) is not None:
                return self._take(expected, rebuilt)
        return None

    def _read_wire(self, expected: Expected) -> Revision | None:
        return _from_wire(expected, self._store.revision(*expected.position) or b"")

    def _read_index(self, expected: Expected) -> Revision | None:
        if not self._must_exist(expected) and expected.position not in self._damaged:
            return None  # this would read the next record, whose damage says nothing about this one
        found = index_records(self._store, expected.position, 1)
        return found[0] if found and found[0].position == expected.position and _has_valid_types(found[0]) else None

    def _must_exist(self, expected: Expected) -> bool:
        return expected.position in self._keys or (self._compacted is not None and expected.main > self._compacted)

    def _missing(self) -> Missing:
        absent = [each for each in self._checksums.not_found() if each.position not in self._unverified]
        certain = [each for each in absent if self._must_exist(each)]
        possible = [each for each in absent if not self._must_exist(each)]
        deficit = self._deficit()
        if deficit is not None:
            deficit -= sum(each.term for each in certain)
            for unverified in (self._unverified_total, 0):
                if (lost := self._explain(deficit - unverified, possible)) is not None:
                    return Missing(self._holes(certain + lost), has_surplus=unverified != self._unverified_total)
        holes = self._holes(certain)
        is_covered = self._checksums.is_whole and not (self._unverified or self._may_have_removed)
        if deficit and deficit > 0 and possible and is_covered:
            return Missing(holes, unlisted_until=possible[-1].main)
        return Missing(holes, is_unbounded=True)

    def _explain(self, deficit: int, possible: list[Expected]) -> list[Expected] | None:
        """The entries whose records make up the deficit, if one of the likely sets does."""
        damaged = [each for each in possible if each.position in self._damaged]
        single = [each for each in possible if each.term == deficit]
        return next((each for each in ([], single, damaged, possible) if sum(e.term for e in each) == deficit), None)

    def _holes(self, lost: list[Expected]) -> dict[Expected, bytes | None]:
        return {each: self._keys.get(each.position) for each in sorted(lost)}


def _has_valid_types(record: Revision) -> bool:
    numbers = (record.create_revision, record.version, record.lease)
    return all(type(each) is int for each in numbers) and type(record.key) is type(record.wire) is bytes


def _from_wire(expected: Expected, wire: bytes) -> Revision | None:
    try:
        key, created, version, lease = record_fields(wire)
        return Revision(*expected.position, key, created, version, lease, not created, wire) if key else None
    except DAMAGE:
        return None


def _is_consistent(record: Revision) -> bool:
    """Whether both copies of the key and the numbers agree."""
    try:
        kv = decode_kv(record.wire)
    except DAMAGE:
        return False
    own = (record.key, record.create_revision, 0 if record.tombstone else record.main, record.version, record.lease)
    is_same = (kv.key, kv.create_revision, kv.mod_revision, kv.version, kv.lease) == own
    return is_same and bool(kv.key) and record.tombstone == (not kv.create_revision)
