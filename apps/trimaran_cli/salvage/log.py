"""Reads the intact entries of a log that may be damaged.

A log's plugin stops at the first damage, so the three built-in formats have readers of their own here, which continue
after it. Any other log is either intact or lost.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from struct import Struct
from typing import Any, Final

from trimaran.disk.listing import matching
from trimaran.hooks.storage import LogContents, StorageOptions, StoragePlugin
from trimaran.hooks.wrapper import ForwardingLog
from trimaran.order import Entry, EntryKind, HardState
from trimaran.runtime.storage.wrappers import Wrappers
from trimaran.state.entry import decode_entry
from trimaran_cli.salvage.files import UNREADABLE
from trimaran_cli.salvage.lmdb_file import open_rows
from trimaran_cli.salvage.report import DAMAGE, Report
from trimaran_segments import format as segment
from trimaran_segments.tail import BLOCK_BYTES
from trimaran_sqlite.database import ReadOnlyDatabase
from trimaran_sqlite.schema import LOG
from trimaran_support.log_seal import UNSEALED_BYTES, LogSeal, entry_checksum

#: The checksum, size and sequence number of a record in a segment.
_RECORD: Final = Struct("<IIQ")
#: The CRC of any data followed by its own CRC is a constant, so records can be verified without their header.
_SEED: Final = segment.Header(0, 0, 0, 0, 0, 0, 0, HardState()).seed
_ALIGN: Final = 8
_LMDB_START: Final = Struct(">QQ")
_LMDB_SEAL_AT: Final = 8
_WRITES_FILE: Final = "log-writes"
_ROW: Final = "SELECT log_index, term, kind, data, checksum FROM entries WHERE log_index >= ? ORDER BY log_index"
#: So many unreadable rows after one another end a SQLite log.
_MISSES_MAX: Final = 10_000


@dataclass(slots=True)
class FoundLog:
    """The intact `entries` by index. The log had entries up to `last`, and no later ones if `is_end_known`."""

    entries: dict[int, Entry] = field(default_factory=dict)
    last: int = 0
    is_end_known: bool = False

    def has_all(self, first: int, last: int) -> bool:
        return last - first < len(self.entries) and all(index in self.entries for index in range(first, last + 1))

    def cut(self, last: int) -> None:
        if last < self.last:
            self.entries = {index: entry for index, entry in self.entries.items() if index <= last}
        self.last, self.is_end_known = last, True

    def append(self, entries: list[Entry]) -> None:
        self.cut(entries[0].index - 1)
        self.entries.update((entry.index, entry) for entry in entries)
        self.last = entries[-1].index


def read_log(plugin: StoragePlugin, options: StorageOptions, wrappers: Wrappers, report: Report) -> FoundLog:
    log, folder = FoundLog(), options.data_dir
    try:
        if plugin.name == "segments":
            _read_segments(folder / "log", log, report)
        elif plugin.name == "lmdb":
            _read_lmdb(folder, log, report)
        else:
            _read_by_plugin(plugin, options, log, report)
    except (*DAMAGE, sqlite3.Error) as error:
        report.add_error(error)
        log.is_end_known = False
    log.entries = {entry.index: entry for entry in _decoded(log.entries.values(), wrappers, report)}
    return log


class _OneEntry(ForwardingLog):
    def __init__(self, entry: Entry) -> None:
        self._entry = entry

    def load(self) -> LogContents:
        return LogContents(HardState(), self._entry.index - 1, 0, [self._entry])

    def close(self) -> None:
        """Nothing is open."""


def _decoded(entries: Iterable[Entry], wrappers: Wrappers, report: Report) -> Iterable[Entry]:
    """One at a time, because a wrapper rejects a whole log for one entry."""
    for stored in entries:
        try:
            with closing(wrappers.log(_OneEntry(stored), on_disk=True)) as wrapped:
                (entry,) = wrapped.load().entries
            if entry.kind is EntryKind.NORMAL and entry.data:
                decode_entry(entry.data)
        except DAMAGE as error:
            report.add_error(error)
        else:
            yield entry


def _read_by_plugin(plugin: StoragePlugin, options: StorageOptions, log: FoundLog, report: Report) -> None:
    assert plugin.open_log is not None
    try:
        with closing(plugin.open_log(options)) as store:
            contents = store.load()
    except DAMAGE as error:
        if plugin.name != "sqlite":
            raise
        report.add_error(error)
        _read_sqlite(options.data_dir, log)
    else:
        log.entries = {entry.index: entry for entry in contents.entries}
        log.last = contents.start_index + len(contents.entries)
        log.is_end_known = log.last > 0  # a missing log loads as an empty one


# Segments.


def _read_segments(folder: Path, log: FoundLog, report: Report) -> None:
    sequence: int | None = None
    for path in sorted(path for path in matching(folder, "*.seg") if re.fullmatch(r"\d{16}", path.stem)):
        data = path.read_bytes()
        try:
            header = segment.decode_header(data)
        except ValueError as error:
            report.add_error(f"{path}: {error}")
            first = segment.body_at(data, _SEED, segment.HEADER_BYTES)
            log.is_end_known &= first is not None and first[0] == sequence
            sequence = sequence if first is None else first[0]
            size = len(data) + _RECORD.size  # the file may be truncated
        else:
            log.cut(header.base_index)
            sequence, size = header.first_sequence, header.file_bytes
        if sequence is not None:
            sequence = _read_records(path, data.ljust(size, UNREADABLE), sequence, log, report)


def _read_records(path: Path, data: bytes, sequence: int, log: FoundLog, report: Report) -> int:
    """Returns the next sequence number."""
    offset = segment.HEADER_BYTES
    while True:
        found = segment.body_at(data, _SEED, offset)
        if found is not None and found[0] >= sequence:
            log.is_end_known &= found[0] == sequence
            _follow(segment.decode_body(found[1]), log)
            offset, sequence = offset + segment.record_bytes(len(found[1])), found[0] + 1
            continue
        later = segment.find_later_record(data, _SEED, offset, sequence)
        if later is None and _is_clean_end(data, offset, sequence):
            return sequence
        report.add_error(f"{path} offset {offset}: damaged or incomplete record")
        if (size := _skip_damaged(data, offset, sequence, log, is_last=later is None)) is not None:
            offset, sequence = offset + size, sequence + 1
            continue
        log.is_end_known = False
        if later is None:
            return sequence
        offset = later


def _is_clean_end(data: bytes, offset: int, sequence: int) -> bool:
    """Each write fills its last block with zeros. Later blocks may have data from an earlier use of the file.

    If the records end with a block, data in the next one counts as that old only if an older record begins there.
    """
    if segment.record_begun(data, offset, sequence):
        return False
    block_end = offset - offset % BLOCK_BYTES + BLOCK_BYTES
    if offset % BLOCK_BYTES == 0:
        records = (segment.body_at(data, _SEED, at) for at in range(offset, block_end, _ALIGN))
        if any(found is not None and found[0] < sequence for found in records):
            return True
    return not any(data[offset:block_end])


def _follow(record: segment.Append | segment.Start | segment.Reset, log: FoundLog) -> None:
    if isinstance(record, segment.Reset):
        log.entries = {}
        log.cut(record.index)
    elif isinstance(record, segment.Append) and record.entries:
        log.append(record.entries)


def _skip_damaged(data: bytes, offset: int, sequence: int, log: FoundLog, *, is_last: bool) -> int | None:
    """The size of a damaged record whose structure is consistent, and so still shows which entries it had."""
    if not segment.record_begun(data, offset, sequence):
        return None
    size, start = _RECORD.unpack_from(data, offset)[1], offset + _RECORD.size
    body = data[start : start + size]
    if is_last and body.endswith(b"\0"):
        return None  # the zeros may have erased further records
    try:
        record = segment.decode_body(body)
    except ValueError:
        return None
    if not isinstance(record, segment.Append) or (record.entries and record.entries[0].index != log.last + 1):
        return None
    log.last += len(record.entries)
    return segment.record_bytes(size)


# Databases.


def _read_sqlite(folder: Path, log: FoundLog) -> None:
    """The seal covers the stored checksums, so it still proves where the log ends if only data is damaged."""
    with closing(ReadOnlyDatabase(folder / "log.db", LOG)) as database:
        checksums = [_add_row(row, log) for row in _sqlite_rows(database.connection)]
        promises = "SELECT term, vote, commit_index, start_index, start_term, seal FROM promises"
        term, vote, commit, start_index, start_term, seal = database.connection.execute(promises).fetchone()
    contents = LogContents(HardState(term, int(vote, 16), commit), start_index, start_term, [])
    LogSeal(folder / _WRITES_FILE).load(contents, checksums, seal)
    if len(seal) > UNSEALED_BYTES:
        log.cut(start_index + len(checksums))


def _sqlite_rows(connection: sqlite3.Connection) -> Iterable[tuple[Any, ...]]:
    """After a damaged page, this tries the following indices."""
    index = misses = 0
    while misses < _MISSES_MAX:
        try:
            row = connection.execute(f"{_ROW} LIMIT 1", (index,)).fetchone()
        except (sqlite3.Error, UnicodeDecodeError):
            index, misses = index + 1, misses + 1
            continue
        if row is None:
            return
        yield row
        is_next = index <= row[0] and (not index or row[0] - index < _MISSES_MAX)
        index, misses = (row[0] + 1, 0) if is_next else (index + 1, misses + 1)


def _add_row(row: tuple[Any, ...], log: FoundLog) -> Any:
    """Returns its stored checksum."""
    index, term, kind, data, checksum = row
    try:
        entry = Entry(term, index, EntryKind(kind), data)
        is_intact = entry_checksum(entry) == checksum
    except DAMAGE:
        return checksum
    if is_intact:
        log.entries[index], log.last = entry, max(log.last, index)
    return checksum


def _read_lmdb(folder: Path, log: FoundLog, report: Report) -> None:
    from trimaran_lmdb.records import entry_of, unsealed  # needs the extra `lmdb`

    with open_rows(folder, "log") as file:
        rows = 0
        for stored, value in file.rows("entries"):
            rows += 1
            try:
                entry = entry_of(stored, value)
            except ValueError as error:
                report.add_error(f"{folder}: the log's LMDB file: {error}")
            else:
                log.entries[entry.index], log.last = entry, max(log.last, entry.index)
        promises = {name: unsealed(name, value) for name, value in file.rows("promises")}
        start = _LMDB_START.unpack(promises[b"start"])[0] if b"start" in promises else 0
        end = start + file.count("entries")
        is_counted = len(promises) == file.count("promises") and (rows == end - start or log.last == end)
    # An earlier transaction is consistent too; only the number of writes shows that the newest one is lost.
    seal = promises.get(b"seal", b"")[_LMDB_SEAL_AT:][:UNSEALED_BYTES]
    LogSeal(folder / _WRITES_FILE).load(LogContents(HardState(), 0, 0, []), [], seal or None)
    if is_counted and end >= log.last:
        log.cut(end)
