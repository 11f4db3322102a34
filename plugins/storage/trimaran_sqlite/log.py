"""The Raft log in SQLite: one transaction per append, synced before it returns (synchronous = FULL).

Use it to read the log with SQL, or to have a single format on disk. The segment log takes half the time.
Invariants: `entries` has exactly the indices (start_index, last], without a gap; before the first write the file is
only read, except that the contents of its WAL are written again unchanged.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from pathlib import Path

from trimaran.hooks.storage import LogContents, StorageCorruptError, check_append
from trimaran.order import Entry, EntryKind, HardState
from trimaran_sqlite.database import ReadOnlyDatabase, Writer, check_file, rewrite_wal, storage_errors
from trimaran_sqlite.schema import LOG

_KINDS = {kind.value: kind for kind in EntryKind}
_INSERT = "INSERT INTO entries (log_index, term, kind, data) VALUES (?, ?, ?, ?)"
_TRUNCATE = "DELETE FROM entries WHERE log_index >= ?"
_COMPACT = "DELETE FROM entries WHERE log_index <= ?"
_SET_HARD_STATE = "UPDATE promises SET term = ?, vote = ?, commit_index = ?"
_START = "UPDATE promises SET start_index = ?, start_term = ?"


class SqliteLog:
    __slots__ = ("_last", "_path", "_start", "_writer")

    def __init__(self, path: Path) -> None:
        check_file(path, LOG)
        self._path = path
        self._writer: Writer | None = None
        self._start = 0
        self._last = 0

    def load(self) -> LogContents:
        found = ReadOnlyDatabase(self._path, LOG)
        try:
            with storage_errors(self._path, "loading the log"):
                contents = self._read(found.connection)
        finally:
            found.close()
        # If the process was killed before a sync, the last commit can be read but is not durable.
        rewrite_wal(self._path)
        self._start, self._last = contents.start_index, contents.start_index + len(contents.entries)
        return contents

    def _read(self, connection: sqlite3.Connection) -> LogContents:
        promises = connection.execute(
            "SELECT term, vote, commit_index, start_index, start_term FROM promises"
        ).fetchone()
        try:
            term, vote, commit, start_index, start_term = promises
            hard_state = HardState(term, int(vote, 16), commit)
        except (TypeError, ValueError) as error:
            raise StorageCorruptError(
                f"{self._path}: invalid Raft hard state in the promises table: {promises}"
            ) from error
        entries: list[Entry] = []
        rows = connection.execute("SELECT log_index, term, kind, data FROM entries ORDER BY log_index")
        for expected, (index, term, kind, data) in enumerate(rows, start=start_index + 1):
            if index != expected:
                raise StorageCorruptError(f"{self._path}: entry {expected} is missing; the next entry is {index}")
            if kind not in _KINDS or type(data) is not bytes or type(term) is not int:
                raise StorageCorruptError(f"{self._path}: entry {index} is invalid: term {term!r}, kind {kind!r}")
            entries.append(Entry(term, index, _KINDS[kind], data))
        return LogContents(hard_state, start_index, start_term, entries)

    def _writing(self) -> Writer:
        if self._writer is None:
            self._writer = Writer(self._path, LOG, synchronous="FULL")
        return self._writer

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        first = check_append(entries, self._start, self._last)
        if not entries and hard_state is None:
            return
        rows = [(entry.index, entry.term, int(entry.kind), entry.data) for entry in entries]
        with self._writing().transaction("appending", sum(len(row[3]) + 16 for row in rows)) as connection:
            if rows and first <= self._last:
                connection.execute(_TRUNCATE, (first,))
            connection.executemany(_INSERT, rows)
            if hard_state is not None:
                connection.execute(_SET_HARD_STATE, _hard_state_row(hard_state))
        if rows:
            self._last = rows[-1][0]

    def compact(self, index: int, term: int) -> None:
        if index > self._last:
            raise ValueError(f"cannot compact to index {index}: the log ends at {self._last}")
        if index <= self._start:
            return
        with self._writing().transaction("compacting the log", 64 * (index - self._start)) as connection:
            connection.execute(_COMPACT, (index,))
            connection.execute(_START, (index, term))
        self._start = index

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        with self._writing().transaction("resetting the log", 0) as connection:
            connection.execute("DELETE FROM entries")
            connection.execute(_START, (index, term))
            connection.execute(_SET_HARD_STATE, _hard_state_row(hard_state))
        self._start = self._last = index

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()


def _hard_state_row(hard_state: HardState) -> tuple[int, str, int]:
    return hard_state.term, f"{hard_state.vote:x}", hard_state.commit
