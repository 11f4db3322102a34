"""The Raft log in segment files: manages the files, the position of the next record, and the removal of old files.

Owns the directory `log/`: `<number>.seg` files in use, and `spare-<number>` files for reuse. A file gets its .seg name
only when its header is durable, so a .seg with an invalid header is corruption, never the result of a crash. A record
is written and synced before the next is started. Truncation is a later record with a lower index, so durable data is
never overwritten.
Invariants: the numbers of .seg files have no gap; all except the last are full; a file is removed (oldest first) only
if it has no valid entries left and the record that says so is durable; after a failed operation every later call
raises. Loading changes nothing on disk: later writes create missing files and remove unused ones. Assumes that writing
a sector never damages its neighbours, like SQLite ("powersafe overwrite"). An incomplete last record cannot be
distinguished from one that was damaged later: both are dropped. If a valid record follows, it is corruption.
Source: docs/design.md; etcd server/storage/wal (behaviour: preallocated segments, an incomplete last record is
dropped).
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from trimaran.hooks.storage import LogContents, StorageCorruptError, StorageError, StorageForeignError, check_append
from trimaran.order import Entry, HardState
from trimaran_segments.files import FileSystem, fill_zeros, in_thread, write_all
from trimaran_segments.format import (
    HEADER_BYTES,
    Append,
    Content,
    Header,
    NewerFormatError,
    Reset,
    decode_body,
    decode_header,
    encode_append,
    encode_record,
    encode_reset,
    encode_start,
    find_later_record,
    record_begun,
    record_bytes,
    records,
)
from trimaran_segments.replay import Replay
from trimaran_segments.tail import BLOCK_BYTES, Tail

SEGMENT_BYTES: Final = 16 << 20
#: So that a small store stays small. Each file is four times as large as the one before, up to `segment_bytes`.
_FIRST_BYTES: Final = 256 << 10
#: Number of files kept for reuse. In steady use, one is taken for each that is released.
_SPARES_MAX: Final = 2
#: A record's length has 32 bits. A batch near this size is a bug in the caller.
_BODY_BYTES_MAX: Final = 1 << 30
_SEGMENT: Final = re.compile(r"(\d{16})\.seg")
_SPARE: Final = re.compile(r"spare-\d{16}")


@dataclass(slots=True)
class _Segment:
    """`last_index`: the last valid entry in this file and all earlier ones. Only used once the file is full."""

    path: Path
    header: Header
    seed: int
    last_index: int = 0


class SegmentLog:
    """A LogStore. `torn` is (file name, offset) of the incomplete last record that `load` dropped, or None."""

    __slots__ = (
        "_directory",
        "_failure",
        "_fd",
        "_files",
        "_hard_state",
        "_last_index",
        "_offset",
        "_prepared",
        "_segment_bytes",
        "_segments",
        "_sequence",
        "_spares",
        "_start_aside",
        "_start_index",
        "_start_term",
        "_tail",
        "torn",
    )

    def __init__(
        self,
        directory: Path,
        *,
        segment_bytes: int = SEGMENT_BYTES,
        files: FileSystem | None = None,
        start_aside: Callable[[Callable[[], None]], Callable[[], None]] = in_thread,
    ) -> None:
        """`start_aside` starts a job in parallel to the log's calls, and returns a function that waits for its end."""
        if segment_bytes < 2 * HEADER_BYTES or segment_bytes % HEADER_BYTES:
            raise ValueError(
                f"segment_bytes is {segment_bytes}; it must be a multiple of {HEADER_BYTES}, and at least twice that"
            )
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._files = files or FileSystem()
        self._segments: list[_Segment] = []
        self._spares: list[Path] = []
        self._start_aside = start_aside
        #: Waits for the spare file that is being created; None if there is none.
        self._prepared: Callable[[], None] | None = None
        self._fd: int | None = None
        self._failure: str | None = "the log is not loaded"
        self._offset = 0
        self._tail = Tail()
        self._sequence = 1
        self._last_index = 0
        self._start_index = 0
        self._start_term = 0
        self._hard_state = HardState()
        self.torn: tuple[str, int] | None = None

    # Reading

    def load(self) -> LogContents:
        try:
            replay = self._replay()
            if replay is not None:
                self._settle()
        except OSError as error:
            raise self._final(error, "loading the log") from error
        self._failure = None
        if replay is None:
            return LogContents(self._hard_state, 0, 0, [])
        return LogContents(replay.hard_state, replay.start_index, replay.start_term, replay.entries)

    def _replay(self) -> Replay | None:
        replay: Replay | None = None
        numbers = self._list()
        for number in numbers:
            path = self._directory / f"{number:016d}.seg"
            data = self._files.read(path)
            header = _read_header(path, number, data)
            try:
                if replay is None:
                    replay = Replay(header)
                else:
                    replay.check_header(header)
                    self._segments[-1].last_index = replay.last_index
            except ValueError as error:
                ended = self._segments[-1].path
                raise StorageCorruptError(
                    f"{ended} offset {self._offset}: invalid end before {path}: {error}"
                ) from error
            segment = _Segment(path, header, header.seed)
            self._segments.append(segment)
            self._replay_segment(replay, segment, data, last=number == numbers[-1])
        if replay is not None:
            try:
                replay.finish()
            except ValueError as error:
                raise StorageCorruptError(f"{self._directory}: {error}") from error
            self._adopt(replay)
        return replay

    def _list(self) -> list[int]:
        numbers = []
        try:
            names = self._files.listdir(self._directory)
        except FileNotFoundError:
            return []  # created by the first write
        for name in sorted(names):
            if match := _SEGMENT.fullmatch(name):
                numbers.append(int(match[1]))
            elif _SPARE.fullmatch(name):
                self._spares.append(self._directory / name)
            else:
                raise StorageForeignError(
                    f"{self._directory / name} does not belong to a segment log: move it elsewhere"
                )
        if numbers and numbers[-1] - numbers[0] >= len(numbers):
            raise StorageCorruptError(f"{self._directory}: a segment is missing among {numbers}")
        return numbers

    def _replay_segment(self, replay: Replay, segment: _Segment, data: Content, *, last: bool) -> None:
        offset = HEADER_BYTES
        for offset, body in records(data, segment.header):
            try:
                record = decode_body(body)
                if isinstance(record, Append):
                    self._supersede(replay.last_index, record.entries)
                elif isinstance(record, Reset):
                    self._supersede_all()
                replay.apply(record)
            except NewerFormatError as newer:
                raise StorageForeignError(f"{segment.path} offset {offset}: {newer}: use the newer release") from newer
            except ValueError as error:
                raise StorageCorruptError(f"{segment.path} offset {offset}: {error}") from error
            offset += record_bytes(len(body))
        behind = find_later_record(data, segment.seed, offset, replay.sequence)
        if behind is not None:
            raise StorageCorruptError(f"{segment.path} offset {offset}: bad record before a valid one at {behind}")
        self._offset = offset
        if last and record_begun(data, offset, replay.sequence):
            self.torn = (segment.path.name, offset)

    def _adopt(self, replay: Replay) -> None:
        self._sequence = replay.sequence
        self._last_index = replay.last_index
        self._start_index, self._start_term = replay.start_index, replay.start_term
        self._hard_state = replay.hard_state

    def _settle(self) -> None:
        """Make sure that the data that was read is on disk, not only in the page cache.

        The previous process may have been killed before a sync, or its sync may have failed. In the second case the
        kernel has marked the pages as clean, and another sync would do nothing. Only the end of the log can be
        affected.
        """
        segment = self._segments[-1]
        self._fd = self._files.open_end(segment.path)
        data = self._files.read(segment.path)
        tail = max((offset for offset, _ in records(data, segment.header)), default=HEADER_BYTES)
        if tail < self._offset:
            # Whole blocks, including the data after the last record, so that no byte changes.
            self._put(data[tail - tail % BLOCK_BYTES : self._offset - self._offset % -BLOCK_BYTES], tail)
        self._tail = Tail(data[self._offset - self._offset % BLOCK_BYTES : self._offset])
        self._files.fsync_dir(self._directory)

    # Writing

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        self._check()
        if not entries and hard_state is None:
            return
        if entries:
            check_append(entries, self._start_index, self._last_index)
        body = encode_append(entries, hard_state)
        self._write(body, "appending")
        if entries:
            self._supersede(self._last_index, entries)
            self._last_index = entries[-1].index
        if hard_state is not None:
            self._hard_state = hard_state

    def _supersede(self, last_index: int, entries: Sequence[Entry]) -> None:
        """Update the full segments when an append truncates the log, because they then have fewer valid entries."""
        if entries and entries[0].index <= last_index:
            for segment in self._segments[:-1]:
                segment.last_index = min(segment.last_index, entries[0].index - 1)

    def _supersede_all(self) -> None:
        for segment in self._segments[:-1]:
            segment.last_index = 0

    def compact(self, index: int, term: int) -> None:
        self._check()
        if index > self._last_index:
            raise ValueError(f"cannot compact to index {index}: the log ends at {self._last_index}")
        if index <= self._start_index:
            return
        self._write(encode_start(index, term), "compacting the log")
        self._start_index, self._start_term = index, term
        self._retire()

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        self._check()
        self._write(encode_reset(index, term, hard_state), "resetting the log")
        self._start_index = self._last_index = index
        self._start_term, self._hard_state = term, hard_state
        self._supersede_all()
        self._retire()

    def close(self) -> None:
        self._await_spare()
        self._failure = self._failure or f"{self._directory}: the log is closed"
        if self._fd is not None:
            self._files.close(self._fd)
            self._fd = None

    def _check(self) -> None:
        if self._failure is not None:
            raise StorageError(f"{self._failure} (the log rejects further calls)")

    def _final(self, error: OSError, doing: str) -> StorageError:
        """Any failed operation ends the use of the log: the state on disk is unknown until it is loaded again."""
        self._failure = f"{self._directory}: {error} while {doing}"
        return StorageError(self._failure)

    def _write(self, body: bytes, doing: str) -> None:
        if len(body) > _BODY_BYTES_MAX:
            raise ValueError(f"an append of {len(body)} bytes exceeds the limit of {_BODY_BYTES_MAX}")
        try:
            size = record_bytes(len(body))
            if not self._segments or self._offset + size > self._segments[-1].header.file_bytes:
                self._begin_segment(size)
            record = encode_record(self._segments[-1].seed, self._offset, self._sequence, body)
            self._put(record, self._offset)
            self._offset += size
            self._sequence += 1
            if not self._spares and self._prepared is None and self._offset > self._segments[-1].header.file_bytes // 2:
                self._prepared = self._start_aside(self._prepare)
        except OSError as error:
            raise self._final(error, doing) from error

    def _put(self, record: bytes, offset: int) -> None:
        """Write a record at the end of the file, durably."""
        assert self._fd is not None, "a log that passed its check has a file open"
        write_all(self._files, self._fd, self._tail.blocks(record), offset - offset % BLOCK_BYTES)
        if not self._files.end_is_durable:
            self._files.fdatasync(self._fd)

    def _begin_segment(self, record_size: int) -> None:
        """Continue in a new file that is large enough for the next record. The old one does not change."""
        if not self._segments:
            self._files.mkdir(self._directory)
        number = self._segments[-1].header.number + 1 if self._segments else 1
        size = self._size_of(number)
        if record_size > size - HEADER_BYTES:
            size = -(-(record_size + HEADER_BYTES) // HEADER_BYTES) * HEADER_BYTES
        header = Header(
            size,
            number,
            int.from_bytes(os.urandom(8), "little"),
            self._sequence,
            self._last_index,
            self._start_index,
            self._start_term,
            self._hard_state,
        )
        path, fd = self._spare(number, size)
        try:
            write_all(self._files, fd, header.encode(), 0)
            self._files.fdatasync(fd)
            final = self._directory / f"{number:016d}.seg"
            self._files.rename(path, final)
            self._files.fsync_dir(self._directory)
        finally:
            self._files.close(fd)
        before, self._fd = self._fd, self._files.open_end(final)
        if before is not None:
            self._files.close(before)
        if self._segments:
            self._segments[-1].last_index = self._last_index
        self._offset, self._tail = HEADER_BYTES, Tail()
        self._segments.append(_Segment(final, header, header.seed))

    def _spare(self, number: int, size: int) -> tuple[Path, int]:
        """An open file of exactly this size with allocated blocks: a spare one, or a new one."""
        self._await_spare()
        while self._spares and size == self._size_of(number):
            path = self._spares.pop()
            fd = self._files.open(path)
            if self._files.size(fd) == size:
                return path, fd
            # Its size is different because segment_bytes has changed, or a crash interrupted its creation.
            self._files.close(fd)
            self._files.unlink(path)
        path = self._spare_path(number)
        if path in self._spares:
            self._spares.remove(path)
            self._files.unlink(path)
        return path, self._new_file(path, size)

    def _size_of(self, number: int) -> int:
        return min(self._segment_bytes, _FIRST_BYTES << 2 * min(number - 1, 16))

    def _spare_path(self, number: int) -> Path:
        return self._directory / f"spare-{number:016d}"

    def _new_file(self, path: Path, size: int) -> int:
        fd = self._files.open(path, create=True)
        try:
            fill_zeros(self._files, fd, size)
        except BaseException:
            self._files.close(fd)
            raise
        return fd

    def _prepare(self) -> None:
        """Create the next segment's file in the background; otherwise appends would stall for tens of milliseconds."""
        number = self._segments[-1].header.number + 1
        path = self._spare_path(number)
        try:
            self._files.close(self._new_file(path, self._size_of(number)))
        except OSError:
            with suppress(OSError):
                self._files.unlink(path)
            return  # the code that needs the file will get the same error, and can report it
        self._spares.append(path)

    def _await_spare(self) -> None:
        prepared, self._prepared = self._prepared, None
        if prepared is not None:
            prepared()

    def _retire(self) -> None:
        """Release the oldest segments without valid entries, one by one and durably."""
        try:
            while len(self._segments) > 1 and self._segments[0].last_index <= self._start_index:
                segment = self._segments.pop(0)
                spare = self._spare_path(segment.header.number)
                # The file that was prepared for this segment is still there if another spare was taken instead.
                is_needed = len(self._spares) < _SPARES_MAX and spare not in self._spares
                if is_needed and segment.header.file_bytes == self._segment_bytes:
                    self._files.rename(segment.path, spare)
                    self._spares.append(spare)
                else:
                    self._files.unlink(segment.path)
                # Before removing the next one: a gap in the numbers would look like a lost segment.
                self._files.fsync_dir(self._directory)
        except OSError as error:
            raise self._final(error, "retiring a segment") from error


def _read_header(path: Path, number: int, data: Content) -> Header:
    try:
        header = decode_header(data)
    except NewerFormatError as newer:
        raise StorageForeignError(f"{path}: {newer}: use the newer release") from newer
    except ValueError as error:
        raise StorageCorruptError(f"{path} offset 0: {error}") from error
    if header.number != number or header.file_bytes != len(data):
        raise StorageCorruptError(
            f"{path} offset 0: segment {header.number} should have {header.file_bytes} bytes, but has {len(data)}"
        )
    return header
