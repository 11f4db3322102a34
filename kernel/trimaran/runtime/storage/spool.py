"""Snapshots in temporary files, and the disk space that they may use. The files have no names, so a crash leaves none.

Invariant: no file grows while less than RESERVE_BYTES is free.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import IO, BinaryIO, Final

from trimaran.disk.paced import paced_temporary_file
from trimaran.disk.scratch import scratch_directory
from trimaran.disk.space import RESERVE_BYTES, NoSpaceError, check_space
from trimaran.hooks.storage import StateSnapshot, StateStore, StorageError, install_bytes
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.base.system import System
from trimaran.runtime.storage.wrappers import NO_WRAPPERS, Wrappers
from trimaran.state.dump import dump, read_parts

#: Writes a snapshot to a file, a bounded part per step.
WriteSnapshot = Callable[[StateSnapshot, IO[bytes]], Iterator[None]]

#: A received snapshot is stored in files of at least this size, and of this share of the files before them.
_PIECE_BYTES_MIN: Final = 2 * 1024 * 1024
_PIECE_SHARE: Final = 1 / 32
#: No installation takes more than this many times its snapshot's size. SQLite stores a key three times, in pages that may
#: be half empty, and then in two files.
_EXPANSION_MAX: Final = 16


class Spool:
    """A directory for temporary files; with None, see disk/scratch.py."""

    def __init__(self, directory: Path | None, wrappers: Wrappers = NO_WRAPPERS, system: System | None = None) -> None:
        self.directory = directory
        self.wrappers = wrappers
        #: The snapshots that wait for their readers.
        self.outgoing: dict[SpooledSnapshot, None] = {}
        self._system = system or System()

    def check(self, size: int = 0, reserve: int = RESERVE_BYTES, place: Path | None = None) -> None:
        """Raises NoSpaceError unless there is space for `size` more bytes; OSError. `place` is that of one file."""
        if (directory := place or self.directory) is not None:
            check_space(directory, self._system.free_bytes(directory), size + reserve, "a snapshot")

    def give_way(self) -> None:
        """End the outgoing snapshots if the stores have used up half of the reserve. Raises OSError."""
        try:
            for place in dict.fromkeys(each.place for each in self.outgoing):
                self.check(reserve=RESERVE_BYTES // 2, place=place)
        except NoSpaceError as error:
            self.end_outgoing(error)

    def end_outgoing(self, error: StorageError) -> None:
        for snapshot in list(self.outgoing):
            snapshot.close(error)


class SpooledSnapshot:
    """An outgoing snapshot. In a file, its size is known before it is sent, and a slow reader does not keep a
    transaction of the store open.
    """

    def __init__(self, spool: Spool, stores: StoreJobs, in_turn: Callable[[Callable[[], None]], None]) -> None:
        self.size = 0
        self._spool = spool
        self.place: Path | None = None
        self._stores = stores
        self._in_turn = in_turn
        self._failure: Exception | None = None
        self._file: BinaryIO

    def write_blocking(self, snapshot: StateSnapshot, write: WriteSnapshot, expected_bytes: int) -> SpooledSnapshot:
        """Write the file, and close `snapshot`. Raises StorageError if space is short or the replica stops; OSError."""
        spool = self._spool
        try:
            self.place = scratch_directory(spool.directory, expected_bytes)
            check = partial(spool.check, place=self.place)
            check(expected_bytes)
            self._file = spool.wrappers.wrap_file(paced_temporary_file(self.place, check))
            try:
                for _ in write(snapshot, self._file):
                    if self._stores.closing:
                        raise StorageError("the node is stopping")
                self.size = self._file.seek(0, os.SEEK_END)
                self._file.seek(0)
            except BaseException:
                self._file.close()
                raise
        finally:
            snapshot.close()
        return self

    def read_blocking(self, size: int) -> bytes:
        """Read on the calling thread. Raises StorageError, OSError."""
        if self._failure is not None:
            raise self._failure
        return self._file.read(size)

    def read(self, size: int, done: Callable[[bytes | Exception], None]) -> None:
        job = partial(self.read_blocking, size)
        self._stores.snapshot_worker.submit(job, lambda result: self._in_turn(partial(done, result)))

    def close(self, failure: Exception | None = None) -> None:
        """Later reads raise `failure`. May be called twice."""
        if self in self._spool.outgoing:
            del self._spool.outgoing[self]
            self._failure = failure
            self._stores.snapshot_worker.submit(self._file.close, lambda _: None)


def write_dump(snapshot: StateSnapshot, file: IO[bytes]) -> Iterator[None]:
    """The WriteSnapshot for trimaran's own format."""
    for chunk in dump(snapshot):
        file.write(chunk)
        yield


class IncomingFile:
    """A received snapshot, written once and then read once, not counting previews. All methods block.

    It consists of several files, and each is freed when it has been read. So its space is available to the store that
    installs it, and the disk needs space for one copy, not for two.
    """

    def __init__(self, spool: Spool) -> None:
        self.size = 0
        self._spool = spool
        self._pieces: deque[BinaryIO] = deque()
        self._piece_end = 0
        self._frees = True
        self._place: Path | None = None

    def write(self, data: bytes) -> None:
        """Raises NoSpaceError, OSError."""
        spool = self._spool
        if self.size >= self._piece_end:
            self._place = scratch_directory(spool.directory)
            self._pieces.append(spool.wrappers.temporary_file(self._place))
            self._piece_end = self.size + max(_PIECE_BYTES_MIN, int(self.size * _PIECE_SHARE))
        spool.check(len(data), place=self._place)
        self._pieces[-1].write(data)
        self.size += len(data)

    def rewind(self) -> None:
        for piece in self._pieces:
            piece.seek(0)

    @contextmanager
    def preview(self) -> Iterator[IncomingFile]:
        """A reader that frees nothing. Use it before `read`."""
        reader = IncomingFile(self._spool)
        reader._pieces, reader._frees = self._pieces.copy(), False
        yield reader
        self.rewind()

    def is_space_short(self) -> bool:
        """Whether installing this could fill the disk, in the worst case. Raises OSError."""
        try:
            self._spool.check(_EXPANSION_MAX * self.size)
        except NoSpaceError:
            return True
        return False

    def bytes_to_install(self, state: StateStore) -> int | None:
        """What `state` needs besides the space of this file; None if unknown. Raises StorageError, DumpError, OSError."""
        with self.preview() as reader:
            peak_bytes = install_bytes(state, *read_parts(reader))
        return None if peak_bytes is None else max(0, peak_bytes - int(self.size * (1 - _PIECE_SHARE)))

    def check_installation(self, state: StateStore, growth_bytes: int = 0) -> None:
        """Raises NoSpaceError unless `state` has space to install this. `growth_bytes` is for a store without an estimate.

        It reads the whole file, so call it only if `is_space_short`.
        """
        needed = self.bytes_to_install(state)
        self._spool.check(max(0, growth_bytes) if needed is None else needed)

    def read(self, size: int, /) -> bytes:
        data = b""
        while len(data) < size and self._pieces:
            if more := self._pieces[0].read(size - len(data)):
                data += more
            elif self._frees:
                self._pieces.popleft().close()
            else:
                self._pieces.popleft()
        return data

    def close(self) -> None:
        while self._pieces:
            self._pieces.popleft().close()
