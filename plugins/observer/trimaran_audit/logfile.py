"""Appends batches of lines to a file that may be rotated at any time. Blocks; one call at a time.

Invariant: a failed batch leaves nothing in the file, so retrying it neither tears nor repeats a line. If it cannot be
removed (from a pipe, or an append-only file), the next batch starts on a new line.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Final

from trimaran.disk.fsync import fsync_data, fsync_dir

_ADVICE: Final = "To accept writes that may not be recorded, set the plugin option observer.audit.on_failure=drop"


class LogFile:
    """With `durable`, each batch is flushed to the disk. All methods raise OSError."""

    def __init__(self, path: Path, *, durable: bool) -> None:
        self._path = path
        self._durable = durable
        self._fd = -1
        self._mid_line = False
        self._open()

    def append(self, lines: bytes) -> None:
        try:
            self._append(lines)
        except OSError as error:
            if self._durable:  # the member now refuses writes, and logs this text
                raise _with_advice(f"cannot write {self._path}", error) from error
            raise

    def _append(self, lines: bytes) -> None:
        if self._fd < 0:
            raise OSError(f"the audit log {self._path} is closed")
        if self._was_rotated():
            self._open()
        data = memoryview(b"\n" + lines if self._mid_line else lines)
        written = 0
        try:
            while written < len(data):
                written += os.write(self._fd, data[written:])
            if self._durable and self._regular:
                fsync_data(self._fd)
        except OSError:
            # Also after a failed fsync: the kernel may have discarded the data, so it must be written again.
            if written:
                self._take_back(written)
            raise
        self._mid_line = False

    def close(self) -> None:
        fd, self._fd = self._fd, -1
        if fd >= 0:
            os.close(fd)

    def _open(self) -> None:
        # O_APPEND makes writes follow a truncation. With O_NONBLOCK, a FIFO without a reader fails instead of hanging.
        fd = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o600)
        try:
            os.set_blocking(fd, True)
            status = os.fstat(fd)
            regular = stat.S_ISREG(status.st_mode)
            mid_line = regular and status.st_size > 0 and not self._ends_with_newline(status.st_size)
            if regular and self._durable:
                self._sync_directory()
        except OSError:
            os.close(fd)
            raise
        self.close()
        self._fd, self._status, self._regular, self._mid_line = fd, status, regular, mid_line

    def _sync_directory(self) -> None:
        try:
            fsync_dir(self._path.resolve().parent)
        except OSError as error:
            raise _with_advice("cannot sync its directory", error) from error

    def _ends_with_newline(self, size: int) -> bool:
        """It may not, after a crash."""
        try:
            with self._path.open("rb") as file:
                file.seek(size - 1)
                return file.read(1) in (b"\n", b"")
        except PermissionError:  # a write-only log: an empty line is better than two records on one
            return False

    def _was_rotated(self) -> bool:
        try:
            return not os.path.samestat(os.stat(self._path), self._status)
        except FileNotFoundError:
            return True

    def _take_back(self, written: int) -> None:
        was_mid_line, self._mid_line = self._mid_line, True
        if self._regular:
            # Counted from the end, because copytruncate may have emptied the file since the write.
            os.ftruncate(self._fd, max(os.fstat(self._fd).st_size - written, 0))
            self._mid_line = was_mid_line


def _with_advice(what: str, error: OSError) -> OSError:
    text = str(error.strerror or error).removesuffix(f". {_ADVICE}")  # an append may have had to open the file again
    return OSError(error.errno, f"{what}: {text}. {_ADVICE}")
