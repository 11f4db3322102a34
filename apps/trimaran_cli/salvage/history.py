"""What the lost records mean for each key, and from which revision on the history is whole.

The key of a lost record can often be found from its checksum, by trying what may follow each key's last record, or
precede its next one. If that fails, the record may have changed any key that has no later one.
Memory: a small tuple per key.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from trimaran.api.wire import encode_tombstone
from trimaran.hooks.storage import StateStore
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.pending import Pending
from trimaran.mvcc.revision import Revision, in_parts
from trimaran_cli.salvage.checksums import Expected
from trimaran_cli.salvage.records import Missing, write_records
from trimaran_cli.salvage.report import Position, Report
from trimaran_cli.salvage.stores import PART_BYTES, PART_RECORDS

#: A guess matches a 32-bit checksum by chance once in four billion, so this also bounds the risk of a wrong key.
_GUESSES_MAX: Final = 1_000_000


class Newest(NamedTuple):
    """The newest record of a key. `create_revision` 0 marks a tombstone."""

    position: Position
    create_revision: int
    version: int
    lease: int
    is_lost: bool = False
    is_verified: bool = True


def stored_records(store: StateStore) -> Iterator[Revision]:
    start, more = (0, 0), True
    while more:
        page, more = Pending(store).page(start, PART_RECORDS)
        yield from page
        if page:
            start = (page[-1].main, page[-1].sub + 1)


def drop_records(store: StateStore, is_dropped: Callable[[Revision], bool]) -> None:
    for part in in_parts(filter(is_dropped, stored_records(store)), PART_RECORDS, PART_BYTES):
        batch = WriteBatch()
        batch.dropped = [record.position for record in part]
        store.commit(batch)


def live_positions(store: StateStore, revision: int | None = None) -> dict[bytes, Position]:
    """The newest record of each key that exists at `revision`, or at the end."""
    live: dict[bytes, Position] = {}
    for record in stored_records(store):
        if revision is not None and record.main > revision:
            break
        if record.tombstone:
            live.pop(record.key, None)
        else:
            live[record.key] = record.position
    return live


class History:
    """Follows the records in the scratch store, and the holes between them.

    Attributes:
        whole_from: from this revision on, every read is right, apart from the keys that are lost or doubtful.
    """

    def __init__(self, missing: Missing, is_verified: Callable[[Revision], bool], report: Report) -> None:
        self.keys: dict[bytes, Newest] = {}
        self.revision = 1
        self.whole_from = 0
        self._missing = missing
        self._is_verified = is_verified
        self._report = report
        self._unnamed: list[Expected] = []
        self._rebuilt: list[Revision] = []
        self._guesses_left = _GUESSES_MAX

    def follow(self, scratch: StateStore, compacted: int) -> None:
        """Also adds the tombstones that could be rebuilt."""
        holes = deque(self._missing.holes.items())
        for record in stored_records(scratch):
            while holes and holes[0][0].position < record.position:
                self._add_hole(*holes.popleft(), compacted)
            if self._unnamed and record.main > compacted:
                self._name_predecessor(record)
            self._add(record, is_verified=self._is_verified(record))
        for hole, key in holes:
            self._add_hole(hole, key, compacted)
        write_records(scratch, self._rebuilt)

    def _add(self, record: Revision, *, is_verified: bool) -> None:
        before = self.keys.get(record.key)
        if before is not None and (before.is_lost or not before.is_verified):
            self.whole_from = record.main
        fields = (record.create_revision, record.version, record.lease)
        self.keys[record.key] = Newest(record.position, *fields, is_verified=is_verified)
        self.revision = record.main

    def _add_hole(self, hole: Expected, key: bytes | None, compacted: int) -> None:
        # A compaction leaves one record of each key, so such a one follows no other.
        guess = self._guess(hole, self._successors(hole)) if key is None and hole.main >= compacted else None
        self.revision = hole.main
        if guess is not None and hole.matches(guess):
            self._rebuilt.append(guess)
            self._add(guess, is_verified=True)
        elif guess is not None:
            self._lose(hole, guess.key, Newest(hole.position, guess.create_revision, guess.version, guess.lease))
        elif key is not None:
            self._lose(hole, key, Newest(hole.position, 0, 0, 0))
        else:
            self._report.lost_records[hole.position] = None
            self._unnamed.append(hole)

    def _lose(self, hole: Expected, key: bytes, newest: Newest) -> None:
        self._report.lost_records[hole.position] = key
        self.keys[key] = newest._replace(is_lost=True)

    def _successors(self, hole: Expected) -> Iterator[Revision]:
        main, sub = hole.position
        for key, last in reversed(self.keys.items()):
            if last.create_revision:
                yield Revision(main, sub, key, 0, 0, 0, True, encode_tombstone(key))
            for lease in {0, last.lease}:
                yield Revision(main, sub, key, last.create_revision or main, last.version + 1, lease, False, b"")

    def _name_predecessor(self, record: Revision) -> None:
        """If the record does not continue its key's last one, a hole has come between them."""
        last = self.keys.get(record.key, Newest((0, 0), 0, 0, 0))
        if last.create_revision if record.tombstone else record.version in (1, last.version + 1):
            return
        version = max(1, record.version - 1)
        for hole in reversed(self._unnamed):
            if hole.position < last.position or self._guesses_left <= 0:
                return
            created, leases = record.create_revision or hole.main, {0, record.lease}
            guesses = (Revision(*hole.position, record.key, created, version, lease, False, b"") for lease in leases)
            if self._guess(hole, guesses) is not None:
                self._unnamed.remove(hole)
                self._lose(hole, record.key, last)
                return

    def _guess(self, hole: Expected, guesses: Iterator[Revision]) -> Revision | None:
        for guess in guesses:
            self._guesses_left -= 1
            if self._guesses_left < 0:
                break
            if hole.has_fields(guess):
                return guess
        return None

    def conclude(self, finished: int) -> None:
        """Report the keys. Below `finished`, the revision of the last finished compaction, a key has one record."""
        missing, report = self._missing, self._report
        unnamed = self._unnamed[-1].position if self._unnamed else (0, 0)
        if missing.unlisted_until:
            unnamed = max(unnamed, (missing.unlisted_until + 1, -1))
            report.notes.append(f"records up to revision {missing.unlisted_until} are lost, but it is unknown which")
        report.may_lack_keys = unnamed > (0, 0)
        latest = unnamed[0] - (unnamed[1] < 0)
        for key, last in self.keys.items():
            if last.is_lost:
                report.lost[key] = last.position[0]
            elif last.position < unnamed and latest >= finished:
                report.doubtful[key] = f"a lost record may have changed it after revision {last.position[0]}"
            elif not last.is_verified:
                report.doubtful[key] = f"its revision {last.position[0]} has no readable checksum"
