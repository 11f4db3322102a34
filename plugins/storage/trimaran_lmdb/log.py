"""The Raft log in LMDB: one transaction per append, durable when it returns.

A commit needs two syncs, for the data and for the page that refers to it; the segment log needs one. Use this one to
have a single format for everything.
Invariants: `entries` has exactly the indices (start_index, last], without a gap; before the first write the file is
only read, except that the page of its last transaction is written again unchanged.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from struct import Struct, error
from typing import Final

import lmdb

from trimaran.hooks.storage import LogContents, StorageCorruptError, check_append
from trimaran.order import Entry, HardState
from trimaran_lmdb.file import MAP_BYTES, VERIFY_BYTES_MAX, LmdbFile, Opened, StoreKind, rewrite_metas, rows_of
from trimaran_lmdb.records import entry_key, entry_of, entry_row, sealed, unsealed

_LOG: Final = StoreKind("log", ("entries", "promises"))
_HARD_STATE: Final = b"hard state"
_START: Final = b"start"
_HARD_STATE_FORMAT: Final = Struct(">QQQ")
_POSITION_FORMAT: Final = Struct(">QQ")


class LmdbLog:
    """See trimaran.hooks.storage.LogStore."""

    __slots__ = ("_file", "_folder", "_last", "_start")

    def __init__(self, folder: Path, *, map_bytes: int = MAP_BYTES, verify_bytes_max: int = VERIFY_BYTES_MAX) -> None:
        self._folder = folder
        self._file = LmdbFile(folder, _LOG, map_bytes, verify_bytes_max, metasync=True)
        self._start = self._last = 0

    def load(self) -> LogContents:
        with self._file.reading() as found:
            if found is None:
                return LogContents(HardState(), 0, 0, [])
            opened, txn = found
            try:
                contents = _contents(opened, txn)
            except (ValueError, error) as reason:
                raise StorageCorruptError(f"{opened.path}: {reason}; restore the member from its peers") from reason
            rewrite_metas(opened.path)
        self._start, self._last = contents.start_index, contents.start_index + len(contents.entries)
        return contents

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        first = check_append(entries, self._start, self._last)
        if not entries and hard_state is None:
            return
        rows = [entry_row(entry) for entry in entries]
        with self._file.transaction("appending") as (opened, txn):
            if rows:
                cursor = txn.cursor(opened.tables["entries"])
                if first <= self._last and cursor.set_range(entry_key(first)):
                    while cursor.delete():
                        pass
                cursor.putmulti(rows, append=True)
            if hard_state is not None:
                _keep(opened, txn, _HARD_STATE, _HARD_STATE_FORMAT.pack(*hard_state))
        if rows:
            self._last = entries[-1].index

    def compact(self, index: int, term: int) -> None:
        if index > self._last:
            raise ValueError(f"cannot compact to index {index}: the log ends at {self._last}")
        if index <= self._start:
            return
        with self._file.transaction("compacting the log") as (opened, txn):
            cursor = txn.cursor(opened.tables["entries"])
            for gone in range(self._start + 1, index + 1):
                if cursor.set_key(entry_key(gone)):
                    cursor.delete()
            _keep(opened, txn, _START, _POSITION_FORMAT.pack(index, term))
        self._start = index

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        with self._file.transaction("resetting the log") as (opened, txn):
            txn.drop(opened.tables["entries"], delete=False)
            _keep(opened, txn, _START, _POSITION_FORMAT.pack(index, term))
            _keep(opened, txn, _HARD_STATE, _HARD_STATE_FORMAT.pack(*hard_state))
        self._start = self._last = index

    def close(self) -> None:
        self._file.close()


def _keep(opened: Opened, txn: lmdb.Transaction, name: bytes, value: bytes) -> None:
    txn.put(name, sealed(name, value), db=opened.tables["promises"])


def _kept(opened: Opened, txn: lmdb.Transaction, name: bytes, form: Struct) -> tuple[int, ...]:
    stored = txn.get(name, db=opened.tables["promises"])
    return form.unpack(unsealed(name, bytes(stored))) if stored is not None else ()


def _contents(opened: Opened, txn: lmdb.Transaction) -> LogContents:
    hard_state = HardState(*_kept(opened, txn, _HARD_STATE, _HARD_STATE_FORMAT))
    start_index, start_term = _kept(opened, txn, _START, _POSITION_FORMAT) or (0, 0)
    entries = [entry_of(key, value) for key, value in rows_of(txn.cursor(opened.tables["entries"]))]
    for expected, entry in enumerate(entries, start=start_index + 1):
        if entry.index != expected:
            raise ValueError(f"entry {expected} is missing; the next entry is {entry.index}")
    return LogContents(hard_state, start_index, start_term, entries)
