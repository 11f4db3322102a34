"""The ways in which the content of a state store can be wrong. Knows nothing about the meaning of that content."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing
from random import Random
from typing import Any, Final

from trimaran.hooks.storage import StateStore
from trimaran.mvcc.revision import Revision
from trimaran_testing.sim.disk import Rows

#: The arguments of Revision.
_FIELDS: Final = ("main", "sub", "key", "create_revision", "version", "lease", "tombstone", "wire")


def read_rows(state: StateStore) -> Rows:
    rows = Rows()
    with closing(state.snapshot()) as snapshot:
        rows.buckets = {name: dict(snapshot.scan(name)) for name in snapshot.buckets()}
        rows.records = {record.position: record for record in snapshot.revisions()}
    return rows


def write_rows(state: StateStore, rows: Rows) -> None:
    """Replace the content, durably."""
    buckets = {name: sorted(pairs.items()) for name, pairs in rows.buckets.items()}
    state.install(buckets, [rows.records[position] for position in sorted(rows.records)])


class WrongBytes:
    """Changes `rows`. `older` is an earlier content of the same store."""

    def __init__(self, rows: Rows, older: Rows, random: Random) -> None:
        self._rows = rows
        self._older = older
        self._random = random

    def make(self, change: str) -> str:
        """Make one of CHANGES. Returns its place, or "" if there was nothing to change."""
        return CHANGES[change](self) if self._rows.records and self._rows.buckets else ""

    def _flipped(self, value: Any) -> Any:
        random = self._random
        if isinstance(value, bool):
            return not value
        if isinstance(value, int):
            return value ^ (1 << random.choice((0, 0, 1, 2, 3, 5, 20)))
        if not value or random.random() < 0.1:
            return value[: len(value) // 2] if value else b"\0"
        # Counted from the end half of the time: that is where a record has its value.
        at = random.randrange(len(value)) if random.random() < 0.5 else len(value) - 1
        return value[:at] + bytes([value[at] ^ (1 << random.randrange(8))]) + value[at + 1 :]

    # Records.

    def _any_record(self) -> Revision:
        """Often a recent one, which clients are likely to read."""
        records = list(self._rows.records.values())
        return self._random.choice(records[-self._random.choice((1, 8, len(records))) :])

    def _put(self, record: Revision, field: str, value: object) -> str:
        fields: list[Any] = list(record.fields())
        fields[_FIELDS.index(field)] = value
        changed = Revision(*fields)
        self._rows.records[changed.position] = changed
        return f"{field} of record {record.position}"

    def _change_field(self, *fields: str) -> str:
        record, field = self._any_record(), self._random.choice(fields)
        del self._rows.records[record.position]
        return self._put(record, field, self._flipped(getattr(record, field)))

    def record_key(self) -> str:
        return self._change_field("key")

    def record_value(self) -> str:
        return self._change_field("wire")

    def record_number(self) -> str:
        return self._change_field("create_revision", "version", "lease")

    def record_position(self) -> str:
        return self._change_field("main", "sub")

    def record_tombstone(self) -> str:
        return self._change_field("tombstone")

    def missing_record(self) -> str:
        return f"record {self._rows.records.pop(self._any_record().position).position}"

    def extra_record(self) -> str:
        record, field = self._any_record(), self._random.choice(("main", "sub"))
        return self._put(record, field, getattr(record, field) + self._random.choice((1, 1, 30)))

    def stale_record(self) -> str:
        """A compacted record comes back, or a record has an older one's value."""
        dropped = [each for each in self._older.records.values() if each.position not in self._rows.records]
        if dropped:
            record = self._random.choice(dropped)
            return self._put(record, "wire", record.wire)
        record = self._any_record()
        older = [each for each in self._rows.records.values() if each.key == record.key and each.main < record.main]
        return self._put(record, "wire", older[-1].wire) if older else ""

    # Pairs.

    def _any_pair(self) -> tuple[str, bytes]:
        bucket = self._random.choice(sorted(name for name, pairs in self._rows.buckets.items() if pairs))
        return bucket, self._random.choice(sorted(self._rows.buckets[bucket]))

    def _set(self, bucket: str, key: bytes, value: bytes) -> str:
        self._rows.buckets.setdefault(bucket, {})[key] = value
        return f"{key!r} in {bucket}"

    def pair_key(self) -> str:
        bucket, key = self._any_pair()
        return self._set(bucket, self._flipped(key), self._rows.buckets[bucket].pop(key))

    def pair_value(self) -> str:
        bucket, key = self._any_pair()
        return self._set(bucket, key, self._flipped(self._rows.buckets[bucket][key]))

    def pair_bucket(self) -> str:
        """It moves to another bucket, which may be unknown."""
        bucket, key = self._any_pair()
        other = self._random.choice((self._any_pair()[0], bucket[:-1] + "_"))
        return self._set(other, key, self._rows.buckets[bucket].pop(key))

    def missing_pair(self) -> str:
        bucket, key = self._any_pair()
        del self._rows.buckets[bucket][key]
        return f"{key!r} in {bucket}"

    def missing_bucket(self) -> str:
        bucket, _ = self._any_pair()
        del self._rows.buckets[bucket]
        return bucket

    def extra_pair(self) -> str:
        bucket, key = self._any_pair()
        other = self._random.choice((bucket, bucket, "unknown"))
        return self._set(other, self._flipped(key), self._rows.buckets[bucket][key])

    def stale_pair(self) -> str:
        """A write or a deletion is undone."""
        stale = [
            (bucket, key, value)
            for bucket, pairs in sorted(self._older.buckets.items())
            for key, value in sorted(pairs.items())
            if self._rows.buckets.get(bucket, {}).get(key) != value
        ]
        return self._set(*self._random.choice(stale)) if stale else ""


CHANGES: Final[Mapping[str, Callable[[WrongBytes], str]]] = {
    "record key": WrongBytes.record_key,
    "record value": WrongBytes.record_value,
    "record number": WrongBytes.record_number,
    "record position": WrongBytes.record_position,
    "record tombstone": WrongBytes.record_tombstone,
    "missing record": WrongBytes.missing_record,
    "extra record": WrongBytes.extra_record,
    "stale record": WrongBytes.stale_record,
    "pair key": WrongBytes.pair_key,
    "pair value": WrongBytes.pair_value,
    "pair bucket": WrongBytes.pair_bucket,
    "missing pair": WrongBytes.missing_pair,
    "missing bucket": WrongBytes.missing_bucket,
    "extra pair": WrongBytes.extra_pair,
    "stale pair": WrongBytes.stale_pair,
}
