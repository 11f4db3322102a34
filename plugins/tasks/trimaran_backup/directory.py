"""A directory as the destination of an archive. Only its owner may read what is created in it."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import mkstemp
from typing import BinaryIO, Final

from trimaran.disk.fsync import fsync_data, fsync_dir, fsync_file
from trimaran.disk.paced import SYNC_BYTES
from trimaran.disk.space import RESERVE_BYTES
from trimaran_backup.errors import ArchiveError

_PART_PREFIX: Final = ".part-"
#: A partial file that has not changed for this long was left by a crash.
_ABANDONED_S: Final = 3600


class Directory:
    """Implements destination.Destination."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @staticmethod
    def parse(text: str) -> Directory:
        return Directory(Path(os.path.expanduser(text)).absolute())

    def __str__(self) -> str:
        return os.path.join(self._path, "")

    def names(self) -> list[str]:
        if os.path.isfile(self._path):
            raise ArchiveError(f"{self._path} is a file, but a continuous backup is a directory")
        with _reported(f"list {self}"), suppress(FileNotFoundError), os.scandir(self._path) as found:
            return [each.name + "/" * each.is_dir() for each in found]
        return []

    def folder(self, name: str) -> Directory:
        return Directory(self._path / name)

    def make(self) -> None:
        with _reported(f"create {self}"):
            for path in reversed([each for each in (self._path, *self._path.parents) if not each.exists()]):
                path.mkdir(0o700, exist_ok=True)
                fsync_dir(path.parent)

    def tidy(self) -> None:
        with _reported(f"delete the partial files in {self}"):
            for part in self._path.glob(_PART_PREFIX + "*"):
                with suppress(FileNotFoundError):  # its writer has finished
                    if part.stat().st_mtime < time.time() - _ABANDONED_S:
                        part.unlink()

    def create(self, name: str) -> _Upload:
        return _Upload(self._path / name)

    def open(self, name: str) -> BinaryIO:
        with _reported(f"read {self}{name}"):
            return (self._path / name).open("rb")

    def delete(self, name: str) -> None:
        with _reported(f"delete {self}{name}"):
            (self._path / name).unlink(missing_ok=True)


class _Upload:
    """The directory may share a disk with the member, so this syncs in small steps, and leaves the member's reserve."""

    def __init__(self, target: Path) -> None:
        self._target = target
        with _reported(f"write {target}"):
            descriptor, self._part = mkstemp(prefix=_PART_PREFIX, dir=target.parent)
        self._file = os.fdopen(descriptor, "wb")
        self._unsynced_bytes = 0

    def write(self, data: bytes) -> None:
        with _reported(f"write {self._target}"):
            space = os.fstatvfs(self._file.fileno())
            if space.f_blocks and space.f_bavail * space.f_frsize < len(data) + 2 * RESERVE_BYTES:
                raise ArchiveError(f"cannot write {self._target}: its disk is nearly full")
            if self._unsynced_bytes >= SYNC_BYTES:
                fsync_data(self._file.fileno())
                self._unsynced_bytes = 0
            self._unsynced_bytes += self._file.write(data)

    def commit(self) -> None:
        with _reported(f"write {self._target}"):
            self._file.flush()
            fsync_file(self._file.fileno())
            self._file.close()
            os.replace(self._part, self._target)
            fsync_dir(self._target.parent)

    def close(self) -> None:
        with suppress(OSError):  # flushing data that is being discarded
            self._file.close()
        with _reported(f"delete {self._part}"):
            Path(self._part).unlink(missing_ok=True)


@contextmanager
def _reported(action: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ArchiveError(f"cannot {action}: {error.strerror or error}") from error
