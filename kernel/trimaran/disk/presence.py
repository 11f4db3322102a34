"""Notices when a data directory, or a store in it, is deleted, replaced or unmounted while it is in use."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from trimaran.disk.datadir import LOCK, LOG_LINK, DataDir
from trimaran.file_status import lexists
from trimaran.hooks.storage import StorageError

#: The files of the built-in stores. Of those that differ only in a number, the one with the highest is open.
_STORE_FILE: Final = re.compile(r"(?:log|state)(?:\.db|\.db-wal|-(\d+)\.mdb)|(\d+)\.seg")
#: The kernel's files, which are not open, and which it replaces itself.
_OWN_FILES: Final = ("format", "member")


class _File(NamedTuple):
    number: int
    path: Path
    inode: int


class Presence:
    """Of another plugin's store, it only notices that the directory is gone."""

    def __init__(self, data_dir: DataDir) -> None:
        self._path = data_dir.path.absolute()
        self._lock = os.fstat(data_dir.fileno())
        try:
            has_link = lexists(data_dir.path / LOG_LINK)
        except OSError as error:
            raise StorageError(f"data directory {self._path} cannot be read: {error.strerror or error}") from error
        self.log_dir = self._path / LOG_LINK if has_link else self._path
        self._seen: dict[str, _File] | None = None

    def remember(self) -> None:
        """Both stores have written to their files: from now on, `check` requires them. Raises OSError."""
        self._seen = self._files()

    def forget(self) -> None:
        self._seen = None

    def check(self) -> None:
        """Raises StorageError if a file is missing; OSError if that cannot be determined."""
        if not self._has_lock():
            raise StorageError(f"the data directory {self._path} was deleted, moved or replaced")
        if self._seen is not None:
            found = self._files()
            # Looks twice, because a store may have switched to its next file during the first look.
            if _lost(self._seen, found) and (lost := _lost(self._seen, found := self._files())):
                raise StorageError(f"{lost} was deleted, moved or replaced")
            self._seen = found

    def _has_lock(self) -> bool:
        with suppress(FileNotFoundError, NotADirectoryError):
            return os.path.samestat(os.stat(self._path / LOCK), self._lock)
        return False

    def _files(self) -> dict[str, _File]:
        """By their names without the number."""
        files: dict[str, _File] = {}
        for directory in dict.fromkeys((self._path, self.log_dir, self.log_dir / "log")):
            with suppress(FileNotFoundError, NotADirectoryError):
                for name in os.listdir(directory):
                    if name in _OWN_FILES:
                        files[name] = _File(0, directory / name, 0)
                    elif match := _STORE_FILE.fullmatch(name):
                        _add(files, directory / name, match[1] or match[2] or "")
        return files


def _add(files: dict[str, _File], path: Path, digits: str) -> None:
    kind, number = path.name.replace(digits, ""), int(digits or 0)
    if kind not in files or number > files[kind].number:
        with suppress(FileNotFoundError):
            files[kind] = _File(number, path, os.stat(path).st_ino)


def _lost(seen: dict[str, _File], found: dict[str, _File]) -> Path | None:
    for kind, before in seen.items():
        now = found.get(kind)
        if now is None or (now != before and now.number <= before.number):
            return before.path
    return None
