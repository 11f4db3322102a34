"""The folders of one state. Everything here blocks, and raises StorageError.

The file NAME.current names the live folder, NAME-RANDOM. To replace the content, another folder is filled in small
batches and synced. Replacing that file then switches to it, so a crash leaves either the old content or the new.
Invariant: a folder is neither closed nor deleted while a view of it is open.
"""

from __future__ import annotations

import re
import shutil
import threading
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from fnmatch import fnmatchcase
from glob import escape
from pathlib import Path
from typing import Final
from uuid import uuid4

from trimaran.disk.fsync import fsync_dir, replace_file
from trimaran.disk.listing import matching
from trimaran.disk.space import check_space_to_defragment
from trimaran.file_status import exists, is_dir, is_file
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageOptions
from trimaran_support.ordered.database import Database, ReadRange
from trimaran_support.ordered.rows import Row

#: A new folder is filled in writes of this size. Each row also counts for the memory that Python needs for it.
_BATCH_BYTES: Final = 4 << 20
_ROW_BYTES: Final = 100


def _folder_pattern(name: str) -> str:
    return f"{escape(name)}-{'[0-9a-f]' * 32}"


def state_files(name: str) -> tuple[str, ...]:
    return f"{escape(name)}.current", _folder_pattern(name)


def is_state_folder(name: str, files: Container[str]) -> bool:
    """Whether a folder with this name belongs to a state whose NAME.current is among `files`."""
    stem = name.rpartition("-")[0]
    return f"{stem}.current" in files and fnmatchcase(name, _folder_pattern(stem))


def _advice(folders: Sequence[Path]) -> str:
    names = " or ".join(folder.name for folder in folders)
    return f"if only that file was lost or damaged, write the name of the database's folder into it: {names}"


@contextmanager
def _translated(kind: type[Database], path: Path) -> Iterator[None]:
    """Turn a library's exception into StorageCorruptError or StorageError."""
    try:
        yield
    except StorageError:
        raise
    except Exception as error:
        is_damage = re.search(kind.damage, repr(error))
        raise (StorageCorruptError if is_damage else StorageError)(f"{path}: {error}") from error


class _Folder:
    """An open database. Its users are the store and each view; the last one closes it."""

    def __init__(self, kind: type[Database], path: Path, arguments: Sequence[object], log: Logger) -> None:
        self.path, self._kind, self._log = path, kind, log
        #: Whether the last user also deletes it.
        self.is_obsolete = False
        self._users, self._lock = 1, threading.Lock()
        with self.errors():
            self.database = kind(path, *arguments)

    def errors(self) -> AbstractContextManager[None]:
        return _translated(self._kind, self.path)

    def retain(self) -> None:
        with self._lock:
            self._users += 1

    def release(self) -> None:
        with self._lock:
            self._users -= 1
            if self._users:
                return
        try:
            self.database.close()
        except Exception as error:  # no write depends on it, and a full disk must not keep a member from stopping
            self._log.warning("storage_not_closed", folder=str(self.path), error=repr(error))
        if self.is_obsolete:
            shutil.rmtree(self.path, ignore_errors=True)  # the next start deletes what remains


class Folders:
    """No folder is created or deleted before the first write. `view` and `file_bytes` work on any thread, during a write."""

    def __init__(self, name: str, kind: type[Database], options: StorageOptions, arguments: Sequence[object]) -> None:
        """`kind` is called with a folder and the `arguments`."""
        self._arguments = arguments
        self._name, self._kind, self._directory, self._log = name, kind, options.data_dir, options.log
        self._pointer = self._directory / f"{name}.current"
        #: Guards the switch to another folder against a view that is being opened.
        self._lock = threading.Lock()
        self._has_tidied = self._has_failed = self._is_closed = False
        with _translated(kind, self._pointer):
            self._live = _Folder(kind, self._read_pointer(), arguments, self._log) if exists(self._pointer) else None
        if self._live is None and (found := self._found()):  # or a crash has interrupted the first write
            self._log.warning("storage_pointer_missing", file=str(self._pointer), next_step=_advice(found))

    def _found(self) -> list[Path]:
        with _translated(self._kind, self._directory):
            return matching(self._directory, _folder_pattern(self._name))

    def _read_pointer(self) -> Path:
        name = self._pointer.read_text("ascii", "replace").strip()
        if not fnmatchcase(name, _folder_pattern(self._name)):
            advice = f"; {_advice(found)}" if (found := self._found()) else ""
            raise StorageCorruptError(f"{self._pointer} does not name a database{advice}")
        path = self._directory / name
        if not (is_dir(path) and any(path.iterdir())):  # a library would create an empty database in its place
            raise StorageCorruptError(f"{path} is missing or empty, but {self._pointer.name} names it as the database")
        return path

    @contextmanager
    def view(self) -> Iterator[ReadRange]:
        """Before the first write, the view is empty."""
        with self._lock:
            self._check_open()
            if folder := self._live:
                folder.retain()
        if folder is None:
            yield lambda _start, _end, _limit: ()
            return

        def read(start: bytes, end: bytes, limit: int) -> Sequence[Row]:
            with folder.errors():
                return read_range(start, end, limit)

        opened = ExitStack()
        try:
            with folder.errors():
                read_range = opened.enter_context(folder.database.view())
            yield read  # the block's exceptions are not the library's, so it gets none of them
        finally:
            try:
                with folder.errors():
                    opened.close()
            finally:
                folder.release()

    def file_bytes(self) -> int:
        total, folder = 0, self._live
        with _translated(self._kind, self._directory):
            for path in matching(folder.path, "**/*") if folder else ():
                with suppress(FileNotFoundError):  # the library has just deleted it
                    total += path.stat().st_size if is_file(path) else 0
        return total

    def check_space_to_copy(self, copied_bytes: int) -> None:
        """Raises NoSpaceError if a copy would nearly fill the disk."""
        with _translated(self._kind, self._directory):
            check_space_to_defragment(self._directory, copied_bytes)

    def write(self, changes: Mapping[bytes, bytes | None]) -> None:
        with (folder := self._writable()).errors():
            folder.database.write(changes)

    def sync(self) -> None:
        with (folder := self._writable()).errors():
            folder.database.sync()
            is_in_place = is_dir(folder.path) and is_file(self._pointer)
        if not is_in_place:  # the log must not be truncated after this sync
            raise StorageError(f"{folder.path} or {self._pointer.name} was deleted or moved while the member ran")

    def _writable(self) -> _Folder:
        self._prepare()
        return self._live or self.replace(())

    def _check_open(self) -> None:
        if self._is_closed:
            raise StorageError(f"the state in {self._directory} is closed")

    def _prepare(self) -> None:
        """Call this before each write. The first deletes the folders that a crash has left."""
        self._check_open()
        if self._has_failed:
            raise StorageError(f"{self._pointer} could not be replaced: check the disk, and restart the member")
        if not self._has_tidied:
            with _translated(self._kind, self._directory):
                fsync_dir(self._directory)  # the last run may have died before its switch was durable
            self._has_tidied = True
            for path in self._found():
                if self._live is None or path != self._live.path:
                    shutil.rmtree(path, ignore_errors=True)

    def replace(self, rows: Iterable[Row]) -> _Folder:
        """Replace the whole content, atomically and durably. The exceptions of `rows` are raised unchanged."""
        self._prepare()
        new = self._filled(rows)
        try:
            with new.errors():
                replace_file(self._pointer, new.path.name.encode(), is_new=self._live is None)
        except BaseException:
            self._has_failed = True  # a restart may find either folder, so a later write could be lost
            new.release()
            raise
        if old := self._switch_to(new):
            old.is_obsolete = True
            old.release()
        return new

    def _filled(self, rows: Iterable[Row]) -> _Folder:
        path = self._directory / f"{self._name}-{uuid4().hex}"
        with ExitStack() as on_failure:
            with _translated(self._kind, path):
                path.mkdir(0o700)
            on_failure.callback(shutil.rmtree, path, ignore_errors=True)
            new = _Folder(self._kind, path, self._arguments, self._log)
            on_failure.callback(new.release)
            for batch in _batches(rows):
                with new.errors():
                    new.database.write(batch)
            with new.errors():
                new.database.sync()
                fsync_dir(path)
                fsync_dir(self._directory)
            on_failure.pop_all()
        return new

    def _switch_to(self, new: _Folder | None) -> _Folder | None:
        with self._lock:
            old, self._live = self._live, new
        return old

    def close(self) -> None:
        self._is_closed = True
        if old := self._switch_to(None):
            old.release()


def _batches(rows: Iterable[Row]) -> Iterator[dict[bytes, bytes]]:
    """At least one, so that even a library that creates its files lazily leaves some."""
    batch: dict[bytes, bytes] = {}
    size = 0
    for key, value in rows:
        if size >= _BATCH_BYTES:
            yield batch
            batch, size = {}, 0
        batch[key] = value
        size += _ROW_BYTES + len(key) + len(value)
    yield batch
