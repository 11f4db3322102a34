"""The Raft log in LMDB: one transaction per append, durable when it returns.

A commit needs two syncs, for the data and for the page that refers to it; the segment log needs one. Use this one to
have a single format for everything.
Each row has a checksum, and `promises` has the seal of trimaran_support.log_seal, with the ID of the transaction that stored
it. A later transaction is that of an earlier release, which leaves the seal outdated.
Invariants: `entries` has exactly the indices (start_index, last], without a gap; before the first write the file is
only read, except that the page of its last transaction is written again unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from struct import Struct, error
from typing import Final

import lmdb

from trimaran.hooks.storage import LogContents, StorageCorruptError, check_append
from trimaran.order import Entry, HardState
from trimaran_lmdb.file import MAP_BYTES, VERIFY_BYTES_MAX, LmdbFile, Opened, StoreKind, rewrite_metas, rows_of
from trimaran_lmdb.records import entry_key, entry_of, entry_row, sealed, unsealed
from trimaran_support.log_seal import UNSEALED_BYTES, LogSeal, entry_checksum

_LOG: Final = StoreKind("log", ("entries", "promises"))
_HARD_STATE: Final = b"hard state"
_START: Final = b"start"
_SEAL: Final = b"seal"
_TRANSACTION_ID: Final = Struct(">Q")
_HARD_STATE_FORMAT: Final = Struct(">QQQ")
_POSITION_FORMAT: Final = Struct(">QQ")


class LmdbLog:
    """See trimaran.hooks.storage.LogStore."""

    __slots__ = ("_file", "_folder", "_seal")

    def __init__(self, folder: Path, *, map_bytes: int = MAP_BYTES, verify_bytes_max: int = VERIFY_BYTES_MAX) -> None:
        self._folder = folder
        self._file = LmdbFile(folder, _LOG, map_bytes, verify_bytes_max, metasync=True)
        self._seal = LogSeal(folder / "log-writes")

    def load(self) -> LogContents:
        with self._file.reading() as found:
            if found is None:
                return LogContents(HardState(), 0, 0, [])
            opened, txn = found
            try:
                promises = _promises(opened, txn)
                contents = _contents(opened, txn, promises)
                self._seal.load(contents, list(map(entry_checksum, contents.entries)), _seal_in(promises, txn))
            except (ValueError, error) as reason:
                raise StorageCorruptError(f"{opened.path}: {reason}") from reason
            rewrite_metas(opened.path)
        return contents

    @contextmanager
    def _sealed(self, doing: str) -> Iterator[tuple[Opened, lmdb.Transaction]]:
        """A transaction that ends by storing the seal."""
        with self._file.transaction(doing) as (opened, txn):
            yield opened, txn
            _keep(opened, txn, _SEAL, _TRANSACTION_ID.pack(txn.id()) + self._seal.next())
        self._seal.committed()

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        first = check_append(entries, self._seal.start_index, self._seal.last_index)
        if not entries and hard_state is None:
            return
        rows = [entry_row(entry) for entry in entries]
        with self._sealed("appending") as (opened, txn):
            if rows:
                cursor = txn.cursor(opened.tables["entries"])
                if first <= self._seal.last_index and cursor.set_range(entry_key(first)):
                    while cursor.delete():
                        pass
                cursor.putmulti(rows, append=True)
            if hard_state is not None:
                _keep(opened, txn, _HARD_STATE, _HARD_STATE_FORMAT.pack(*hard_state))
            self._seal.append(first, list(map(entry_checksum, entries)), hard_state)

    def compact(self, index: int, term: int) -> None:
        if index > self._seal.last_index:
            raise ValueError(f"cannot compact to index {index}: the log ends at {self._seal.last_index}")
        if index <= self._seal.start_index:
            return
        with self._sealed("compacting the log") as (opened, txn):
            cursor = txn.cursor(opened.tables["entries"])
            for gone in range(self._seal.start_index + 1, index + 1):
                if cursor.set_key(entry_key(gone)):
                    cursor.delete()
            _keep(opened, txn, _START, _POSITION_FORMAT.pack(index, term))
            self._seal.compact(index, term)

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        with self._sealed("resetting the log") as (opened, txn):
            txn.drop(opened.tables["entries"], delete=False)
            _keep(opened, txn, _START, _POSITION_FORMAT.pack(index, term))
            _keep(opened, txn, _HARD_STATE, _HARD_STATE_FORMAT.pack(*hard_state))
            self._seal.reset(index, term, hard_state)

    def close(self) -> None:
        self._seal.close()
        self._file.close()


def _keep(opened: Opened, txn: lmdb.Transaction, name: bytes, value: bytes) -> None:
    txn.put(name, sealed(name, value), db=opened.tables["promises"])


def _promises(opened: Opened, txn: lmdb.Transaction) -> dict[bytes, bytes]:
    """All rows are verified: one with a damaged name would otherwise look like one that was never written."""
    return {name: unsealed(name, stored) for name, stored in rows_of(txn.cursor(opened.tables["promises"]))}


def _seal_in(promises: dict[bytes, bytes], txn: lmdb.Transaction) -> bytes | None:
    if _SEAL not in promises:
        return None
    (sealed_in,) = _TRANSACTION_ID.unpack_from(promises[_SEAL])
    seal = promises[_SEAL][_TRANSACTION_ID.size :]
    return seal[:UNSEALED_BYTES] if txn.id() > sealed_in else seal


def _contents(opened: Opened, txn: lmdb.Transaction, promises: dict[bytes, bytes]) -> LogContents:
    hard_state = (
        HardState(*_HARD_STATE_FORMAT.unpack(promises[_HARD_STATE])) if _HARD_STATE in promises else HardState()
    )
    start_index, start_term = _POSITION_FORMAT.unpack(promises[_START]) if _START in promises else (0, 0)
    entries = [entry_of(key, value) for key, value in rows_of(txn.cursor(opened.tables["entries"]))]
    for expected, entry in enumerate(entries, start=start_index + 1):
        if entry.index != expected:
            raise ValueError(f"entry {expected} is missing; the next entry is {entry.index}")
    return LogContents(hard_state, start_index, start_term, entries)
