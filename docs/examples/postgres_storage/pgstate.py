"""A trimaran storage backend that keeps a member's state in PostgreSQL, in the schema pgstate_ID.

    trimaran serve --storage ./pgstate.py --plugin-option storage.pgstate.dsn=postgresql://app@db.example/app

Reads come from a copy in memory, so the state must fit there. The connection holds the lock, and is never reopened: if it
breaks, the member stops at its next write.
"""

import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import islice

import psycopg
from sortedcontainers import SortedDict

from trimaran.hooks import hookimpl
from trimaran.hooks.storage import StorageError, StorageLockedError, StorageOptions, StoragePlugin, StoreSize
from trimaran.metrics.family import gauge
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision

# An index entry has a limited size, so a pair is found by the digest of its key.
TABLES = """
    CREATE SCHEMA {schema};
    CREATE TABLE pairs (bucket text, key bytea, value bytea);
    CREATE UNIQUE INDEX ON pairs (bucket, sha256(key));
    CREATE TABLE revisions (
        main bigint, sub bigint, key bytea, created bigint, version bigint, lease bigint, tombstone boolean, wire bytea,
        PRIMARY KEY (main, sub)
    )
"""


@dataclass(frozen=True)
class Options:
    dsn: str
    password: str = field(default="", repr=False)


class Content:
    """The whole state. A copy of it is a snapshot."""

    def __init__(self, pairs: Mapping[str, Mapping[bytes, bytes]], records: Mapping[tuple[int, int], Revision]) -> None:
        self.pairs = {bucket: dict(each) for bucket, each in pairs.items()}
        self.records = SortedDict(records)
        self.bytes = 0

    def apply(self, batch: WriteBatch) -> None:
        self.records.update((each.position, each) for each in batch.revisions)
        dropped = filter(None, [self.records.pop(position, None) for position in batch.dropped])
        self.bytes += sum(len(each.wire) for each in batch.revisions) - sum(len(each.wire) for each in dropped)
        for bucket, changes in batch.pairs.items():
            pairs = self.pairs.setdefault(bucket, {})
            for key, value in changes.items():
                pairs.pop(key, None)
                if value is not None:
                    pairs[key] = value

    def buckets(self) -> list[str]:
        return sorted(bucket for bucket, pairs in self.pairs.items() if pairs)

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return iter(sorted(self.pairs.get(bucket, {}).items()))

    def revisions(self) -> Iterator[Revision]:
        return iter(self.records.values())

    def close(self) -> None:
        """It holds no resources."""


class State:
    def __init__(self, given: StorageOptions) -> None:
        if given.directory_id is None:
            raise StorageError(
                f"pgstate needs the line `id` in {given.data_dir}/format: put it back, or use a new directory"
            )
        self._schema = f"pgstate_{given.directory_id}"
        self._content, self._lock = Content({}, {}), threading.Lock()
        with self._errors():
            password = given.options.password or None
            self._db = psycopg.connect(given.options.dsn, password=password, autocommit=True, connect_timeout=10)
        try:
            self._load(int(given.directory_id[:15], 16))
        except BaseException:
            self._db.close()
            raise
        given.log.info("pgstate_opened", schema=self._schema)
        given.add_metrics(lambda: [gauge("pgstate_revisions", "Stored revisions.", len(self._content.records))])

    def _load(self, lock: int) -> None:
        batch = WriteBatch()
        with self._errors():
            # The server releases a killed member's lock when its last statement has ended.
            self._db.execute(f"SET search_path = {self._schema}; SET lock_timeout = '3s'; SET synchronous_commit = on")
            self._db.execute("SELECT pg_advisory_lock(%s)", [lock])
            self._db.execute("RESET lock_timeout")
            self._exists = bool(
                self._db.execute("SELECT 1 FROM pg_namespace WHERE nspname = %s", [self._schema]).rowcount
            )
            if self._exists:
                batch.revisions.extend(Revision(*row) for row in self._db.execute("SELECT * FROM revisions"))
                for bucket, key, value in self._db.execute("SELECT * FROM pairs"):
                    batch.put(bucket, key, value)
        self._content.apply(batch)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except psycopg.errors.LockNotAvailable as error:
            raise StorageLockedError(f"another process uses the schema {self._schema}: stop it first") from error
        except psycopg.Error as error:
            raise StorageError(f"schema {self._schema}: {error}") from error

    def _write(self, batch: WriteBatch, *, replaces: bool = False) -> None:
        pairs = [(bucket, key, value) for bucket, changes in batch.pairs.items() for key, value in changes.items()]
        with self._errors(), self._db.transaction(), self._db.cursor() as cursor:
            if not self._exists:
                cursor.execute(TABLES.format(schema=self._schema))
            if replaces:
                cursor.execute("TRUNCATE pairs, revisions")
            records = [each.fields() for each in batch.revisions]
            cursor.executemany("INSERT INTO revisions VALUES (%s, %s, %s, %s, %s, %s, %s, %s)", records)
            cursor.executemany("DELETE FROM revisions WHERE main = %s AND sub = %s", batch.dropped)
            cursor.executemany(
                "DELETE FROM pairs WHERE bucket = %s AND sha256(key) = sha256(%s)", [p[:2] for p in pairs]
            )
            cursor.executemany("INSERT INTO pairs VALUES (%s, %s, %s)", [p for p in pairs if p[2] is not None])
        self._exists = True
        with self._lock:
            self._content = Content({}, {}) if replaces else self._content
            self._content.apply(batch)

    def commit(self, batch: WriteBatch) -> None:
        self._write(batch)

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        batch = WriteBatch()
        batch.revisions.extend(revisions)
        batch.pairs.update((bucket, dict(pairs)) for bucket, pairs in buckets.items())
        self._write(batch, replaces=True)

    def get(self, bucket: str, key: bytes) -> bytes | None:
        with self._lock:
            return self._content.pairs.get(bucket, {}).get(key)

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        with self._lock:
            return self._content.scan(bucket)

    def revision(self, main: int, sub: int) -> bytes | None:
        with self._lock:
            found = self._content.records.get((main, sub))
        return found.wire if found else None

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        with self._lock:
            records = self._content.records
            return [records[position] for position in islice(records.irange(start), limit)]

    def snapshot(self) -> Content:
        with self._lock:
            return Content(self._content.pairs, self._content.records)

    def size(self) -> StoreSize:
        return StoreSize(self._content.bytes, self._content.bytes)

    def sync(self) -> None:
        """Every commit is durable."""

    def defragment(self) -> None:
        """The server's autovacuum does that."""

    def close(self) -> None:
        self._db.close()


@hookimpl
def trimaran_storage() -> StoragePlugin:
    summary = "the state in PostgreSQL"
    return StoragePlugin("pgstate", summary, None, State, default_log="segments", options_type=Options)
