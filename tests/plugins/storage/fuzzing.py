"""Loads any bytes as a segment file or a snapshot; the result is data or a documented error.

Hypothesis uses it in test_fuzz.py. As a program it runs atheris, if that is installed, for the given time:

    python -m tests.plugins.storage.fuzzing segment -max_total_time=600
    python -m tests.plugins.storage.fuzzing records -max_total_time=600
    python -m tests.plugins.storage.fuzzing snapshot -max_total_time=600
    python -m tests.plugins.storage.fuzzing frames -max_total_time=600
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from pathlib import Path
from struct import Struct
from types import FunctionType

import trimaran_segments.format
import trimaran_segments.log
import trimaran_segments.replay
from trimaran import crc32c
from trimaran.api import wire
from trimaran.hooks.storage import LogContents, StorageCorruptError, StorageForeignError
from trimaran.mvcc.revision import Revision
from trimaran.raft import HardState
from trimaran.state import dump
from trimaran.state.dump import MAGIC, DumpError, read_dump
from trimaran_segments.files import FileSystem
from trimaran_segments.format import HEADER_BYTES, Header, encode_record, record_bytes
from trimaran_segments.log import SegmentLog

LOG = Path("/log")
SEGMENT_BYTES = 2 * HEADER_BYTES


class MemoryFiles(FileSystem):
    """Files of one directory, by name. Nothing is ever lost."""

    def __init__(self, files: dict[str, bytes]) -> None:
        self.files = {name: bytearray(data) for name, data in files.items()}
        self._open: dict[int, str] = {}
        self._next_fd = 1000

    def mkdir(self, path: Path) -> None: ...

    def listdir(self, path: Path) -> list[str]:
        return list(self.files)

    def open(self, path: Path, *, create: bool = False) -> int:
        if create:
            self.files[path.name] = bytearray()
        self._next_fd += 1
        self._open[self._next_fd] = path.name
        return self._next_fd

    def open_end(self, path: Path) -> int:
        return self.open(path)

    def close(self, fd: int) -> None:
        del self._open[fd]

    def read(self, path: Path) -> bytes:
        return bytes(self.files[path.name])

    def size(self, fd: int) -> int:
        return len(self.files[self._open[fd]])

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> int:
        file = self.files[self._open[fd]]
        file.extend(bytes(max(0, offset - len(file))))
        file[offset : offset + len(data)] = data
        return len(data)

    def fdatasync(self, fd: int) -> None: ...

    def fsync(self, fd: int) -> None: ...

    def rename(self, old: Path, new: Path) -> None:
        self.files[new.name] = self.files.pop(old.name)
        self._open = {fd: new.name if name == old.name else name for fd, name in self._open.items()}

    def unlink(self, path: Path) -> None:
        del self.files[path.name]

    def fsync_dir(self, path: Path) -> None: ...


def loaded(files: dict[str, bytes]) -> LogContents | StorageCorruptError | StorageForeignError:
    """Load a log directory with these files. Any other exception is a bug, and so is a byte changed by loading."""
    disk = MemoryFiles(files)
    log = SegmentLog(LOG, segment_bytes=SEGMENT_BYTES, files=disk)
    try:
        contents = log.load()
    except (StorageCorruptError, StorageForeignError) as error:
        return error
    finally:
        log.close()
    assert disk.files == files, "loading changed the files"
    indices = [entry.index for entry in contents.entries]
    assert indices == list(range(contents.start_index + 1, contents.start_index + 1 + len(indices)))
    return contents


def one_segment(body: bytes) -> dict[str, bytes]:
    """A log of one segment: a valid header, followed by these bytes."""
    size = -(-(HEADER_BYTES + len(body)) // HEADER_BYTES) * HEADER_BYTES
    header = Header(size, 1, 7, 1, 0, 0, 0, HardState())
    return {f"{1:016d}.seg": (header.encode() + body).ljust(size, b"\0")}


def records_of(bodies: list[bytes]) -> bytes:
    """Records with correct checksums and order, but any content."""
    seed = Header(SEGMENT_BYTES, 1, 7, 1, 0, 0, 0, HardState()).seed
    size = HEADER_BYTES + sum(record_bytes(len(body)) for body in bodies)
    if size > SEGMENT_BYTES:
        seed = Header(-(-size // HEADER_BYTES) * HEADER_BYTES, 1, 7, 1, 0, 0, 0, HardState()).seed
    written = b""
    for sequence, body in enumerate(bodies, 1):
        written += encode_record(seed, HEADER_BYTES + len(written), sequence, body)
    return written


def pieces(data: bytes) -> list[bytes]:
    """Split the data into pieces; before each piece, two bytes give its length."""
    found = []
    while len(data) >= 2:
        size = int.from_bytes(data[:2], "little") % 600
        found.append(data[2 : 2 + size])
        data = data[2 + size :]
    return found


def read_snapshot(data: bytes) -> list[tuple[str, bytes, bytes] | Revision] | DumpError:
    try:
        return list(read_dump(io.BytesIO(data)))
    except DumpError as error:
        return error


_FRAME = Struct(">BII")


def framed(payloads: list[bytes]) -> bytes:
    """A snapshot of frames with correct checksums; the first byte of each piece gives the frame's kind."""
    frames = [
        _FRAME.pack(b"BPREX"[payload[0] % 5], len(payload) - 1, crc32c.value(payload[1:])) + payload[1:]
        for payload in payloads
        if payload
    ]
    return MAGIC + b"".join(frames)


TARGETS: dict[str, Callable[[bytes], object]] = {
    "segment": lambda data: loaded(one_segment(data)),
    "records": lambda data: loaded(one_segment(records_of([piece.ljust(16, b"\0") for piece in pieces(data)]))),
    "snapshot": lambda data: read_snapshot(MAGIC + data),
    "frames": lambda data: read_snapshot(framed(pieces(data))),
}


def main(arguments: list[str]) -> None:
    import atheris

    for module in (trimaran_segments.format, trimaran_segments.replay, trimaran_segments.log, dump, wire):
        for name, function in list(vars(module).items()):
            if isinstance(function, FunctionType) and function.__module__ == module.__name__:
                setattr(module, name, atheris.instrument_func(function))
    target = TARGETS[arguments[1]]

    def run(data: bytes) -> None:
        target(data)

    atheris.Setup([arguments[0], *arguments[2:]], run)
    atheris.Fuzz()


if __name__ == "__main__":
    main(sys.argv)
