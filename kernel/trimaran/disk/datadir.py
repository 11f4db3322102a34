"""The data directory: its lock, and its owner.

Owns two small files next to the stores. `lock` is locked with flock while the directory is in use, and names the
process. `format` marks the directory as trimaran's, has its ID, and names the plugins whose stores are in it. Knows nothing
of the stores' files. The runtime opens the directory before any store, and closes it after the last one.
As in etcd, a new data directory may contain unrelated files; `format` lists them, and they are left alone.
Invariants: a refused directory stays unchanged; `format` is replaced atomically, never edited.
"""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from types import TracebackType

from trimaran.disk.cleaners import CleanerGuard
from trimaran.disk.directory_id import ID_LINE, checked_id, new_directory_id
from trimaran.disk.forks import release_in_children
from trimaran.disk.fsync import fsync_dir, replace_file
from trimaran.disk.listing import is_system_file, names_in
from trimaran.file_status import exists, is_dir, is_file, lexists, unless_too_long
from trimaran.flock import try_lock, unlock
from trimaran.hooks.storage import StorageError, StorageForeignError, StorageLockedError

#: In the first line of `format`. It increases when older releases must not use the directory any more.
FORMAT_VERSION = 3
#: The version written if the log is elsewhere, and no wrapper changes the format.
_FORMAT_LOG_LINK = 2
#: The version written if older releases may use the directory too. Not if the log is elsewhere: they would start an
#: empty one.
_FORMAT_COMMON = 1
_MAGIC = "trimaran data directory"
LOCK = "lock"
_FORMAT = "format"
#: The line of `format` that names the wrappers that change the format.
_WRAPPERS = "wrappers"
#: The line of `format` that lists, as JSON, the unrelated names that the directory had when it was marked.
_UNRELATED = "unrelated"
#: Names of etcd's data and of the built-in stores. Without `format`, such a directory is not a new one.
_DATA_NAME = re.compile(r"member|log|log-dir|(log|state)(\.db|-\d+\.mdb).*")
#: Link to the log's directory, if the log is elsewhere.
LOG_LINK = "log-dir"
#: What an interrupted `replace_file` leaves.
_FORMAT_NEW = "format.new"
#: An empty file, from the beginning of a restore until one succeeds.
_INCOMPLETE = ".incomplete-restore"
#: Names allowed in an unused directory: files written here before `format`; placeholders that keep an empty
#: directory in a repository or an image; a directory for --wal-dir; and that of a shared store's socket and locks.
_IGNORED = frozenset(
    {LOCK, _FORMAT_NEW, _INCOMPLETE, "wal", "trimaran.run"}
    | {".keep", ".gitkeep", ".gitignore", ".keepdir", ".placeholder", ".empty"}
)
#: Prefix of a folder in which the directory's contents are being prepared (trimaran_tools/new_directory.py).
UNFINISHED_PREFIX = ".unfinished-"
#: Keys and certificates are allowed too: they may be there before the member's first start.
_KEY_SUFFIXES = (".key", ".pem", ".crt", "revoked-keys")
_WORKERS_ADVICE = "To share it between processes, open it with trimaran.open_store or open_store_blocking in each"
#: The process that holds each directory, by the device and inode of its lock. A forked child inherits these entries.
_holders: dict[tuple[int, int], int] = {}


class DataDir:
    """A data directory locked by this process. A context manager; `close` may be called twice.

    Attributes:
        open_to_others: other users can access the directory, and its mode cannot be changed here. Its files have mode
            0600 anyway; log a warning.
    """

    __slots__ = ("__weakref__", "_guards", "_lock_fd", "_lock_id", "_process_id", "open_to_others", "path")

    def __init__(self, path: Path, lock_fd: int, open_to_others: bool) -> None:
        self.path = path
        self.open_to_others = open_to_others
        self._lock_fd: int | None = lock_fd
        self._lock_id = _file_id(lock_fd)
        self._process_id = _holders[self._lock_id] = os.getpid()
        release_in_children(self)
        self._guards = [CleanerGuard(path)]

    def fileno(self) -> int:
        return -1 if self._lock_fd is None else self._lock_fd

    def claim(self, log: str, state: str, wrappers: Sequence[str] = ()) -> None:
        """Record the plugins whose stores are here; refuse if others are recorded. Call this before opening any store.

        A new, empty log next to an old state would be a member that has forgotten its votes. Stores from before plugin
        names were recorded are accepted.
        Raises StorageForeignError, with nothing changed.
        """
        wanted = {"log": log, "state": state}
        try:
            found = read_format(self.path)
            used = self._has_stores()
        except OSError as error:
            raise StorageError(f"data directory {self.path} cannot be read: {error.strerror or error}") from error
        for role, name in wanted.items():
            if found.get(role, name) != name:
                raise StorageForeignError(
                    f"{self.path} has a {role} written by storage {found[role]!r}, not {name!r}: "
                    f"select {found[role]!r} with a flag, in --config-file or as a keyword in Python, "
                    "or start with an empty directory"
                )
        recorded, selected = found.get(_WRAPPERS, ""), ",".join(wrappers)
        if used and recorded != selected:
            raise StorageForeignError(
                f"{self.path} was written with --wrappers {recorded!r}, not {selected!r}: use the same setting, or "
                "convert the data with `trimaran snapshot save` and `trimaran snapshot restore --wrappers`"
            )
        if selected:
            wanted[_WRAPPERS] = selected
        wanted |= {role: name for role, name in found.items() if role != _WRAPPERS}
        if found == wanted or used:
            return
        try:
            _write_format(self.path, wanted)
        except OSError as error:
            raise StorageError(f"data directory {self.path} cannot be used: {error.strerror or error}") from error

    def _has_stores(self) -> bool:
        return bool(self._contents())

    def _contents(self) -> list[str]:
        return in_use(set(os.listdir(self.path)) - {_FORMAT, *_unrelated(self.path)})

    def is_new(self) -> bool:
        """Whether it has no files of a member or a store, though a refused start may have left others. Raises OSError."""
        names = set(self._contents()) - {LOG_LINK, "fixtures"}
        return all(name.startswith("trimaran.") for name in names)

    def unmark_if_empty(self) -> None:
        """Delete `format` if no store has written here, so that a restore accepts the directory. Raises OSError."""
        if not self._has_stores():
            (self.path / _FORMAT).unlink()

    def directory_id(self) -> str | None:
        """See `StorageOptions.directory_id`. Raises OSError."""
        lines = {role: name for role, name in read_format(self.path).items() if role != _UNRELATED}
        return checked_id(lines, self.path / _FORMAT)

    def take_id(self, made: Path) -> None:
        """Take the ID of the data directory `made`, whose stores replace those here. Raises OSError."""
        if taken := read_format(made).get(ID_LINE):
            _write_format(self.path, read_format(self.path) | {ID_LINE: taken})

    def log_dir(self, wal_dir: Path | None) -> Path:
        """The directory of the log: this one, or the target of its link `log-dir`, which `wal_dir` creates at the first
        start.

        Call this after `claim`, before opening any store. Raises StorageError, with nothing changed, if `wal_dir` is in
        use, or is not the directory of this member's log.
        """
        link = self.path / LOG_LINK
        try:
            chosen = lexists(link)
            is_missing = chosen and not exists(link)
        except OSError as error:
            raise StorageError(f"the log's directory {link} cannot be read: {error.strerror or error}") from error
        if is_missing:
            # An empty log next to an old state would be a member that has forgotten its votes.
            raise StorageError(
                f"the log of this member is in {os.readlink(link)}, which is missing: mount its disk. "
                "If the disk is lost, move the data directory away, and replace or restore the member (docs/disaster-recovery.md)"
            )
        if wal_dir is None and not chosen:
            return self.path
        try:
            if chosen and (wal_dir is None or link.resolve() == wal_dir.resolve()):
                _write_format(self.path, read_format(self.path))
                self._guards.append(CleanerGuard(link))
                return link
            assert wal_dir is not None
            if chosen or self._has_stores():
                raise StorageForeignError(
                    f"the log of this member is in {link.resolve() if chosen else self.path}, not in --wal-dir {wal_dir}: "
                    "omit --wal-dir, or see docs/configuration.md for how to move the log"
                )
            make_dirs(wal_dir)
            if found := in_use(os.listdir(wal_dir)):
                raise StorageForeignError(
                    f"--wal-dir {wal_dir} is not empty (it contains {found[0]!r}), but this member is new: choose another "
                    "directory, or mount the data directory's disk. If that disk is lost, move the old log away, and "
                    "replace or restore the member (docs/disaster-recovery.md)"
                )
            link.symlink_to(wal_dir.resolve())
            _write_format(self.path, read_format(self.path))
        except OSError as error:
            raise StorageError(f"--wal-dir {wal_dir} cannot be used: {error.strerror or error}") from error
        self._guards.append(CleanerGuard(link))
        return link

    def adopt(self, made: Path) -> None:
        """Move the contents of `made` here: a data directory on the same file system that is closed and durable.

        `format` is moved last, when everything else is durable: without it the directory is refused. Raises OSError.
        """
        for name in sorted(set(names_in(made)) - {LOCK, _FORMAT}):
            os.rename(made / name, self.path / name)
        fsync_dir(self.path)
        os.rename(made / _FORMAT, self.path / _FORMAT)
        fsync_dir(self.path)

    def close(self) -> None:
        lock_fd, self._lock_fd = self._lock_fd, None
        if lock_fd is None:
            return
        try:
            for guard in self._guards:
                guard.close()
            if self._process_id == os.getpid():
                _holders.pop(self._lock_id, None)
                # The file is not deleted: otherwise two processes could lock two different files of the same name.
                os.ftruncate(lock_fd, 0)
                unlock(lock_fd)
        finally:
            os.close(lock_fd)

    def __enter__(self) -> DataDir:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def open_data_dir(path: Path, *, tighten: bool = True) -> DataDir:
    """Create the directory if necessary (0700), check that it is trimaran's or has no data, and lock it.

    `tighten`: remove the permissions of group and others. Offline commands must not, because they may run as another user.
    Raises StorageLockedError with the process id of the owner, StorageForeignError if it has foreign data or was
    written by a newer trimaran, StorageError if it cannot be used.
    """
    path = Path(path)
    try:
        check_no_failed_restore(path)
        make_dirs(path)
    except OSError as error:
        raise StorageError(f"data directory {path} cannot be used: {error.strerror or error}") from error
    return _hold(path, _mark_ours, tighten=tighten)


def is_used(path: Path) -> bool:
    """Whether a member has marked this directory as its data directory. Raises OSError."""
    return is_file(Path(path) / _FORMAT)


def is_open_here(path: Path) -> bool:
    """Whether this process holds the directory, or its parent did during the fork. Waiting for it is then futile."""
    return exists(path / LOCK) and _file_id(path / LOCK) in _holders


def hold_unused(path: Path) -> DataDir:
    """Lock an existing, unused directory without marking it; `adopt` marks it.

    Raises the errors of `open_data_dir`, and StorageForeignError if the directory is already in use.
    """
    return _hold(path, _check_unused, tighten=False)


def _hold(path: Path, settle: Callable[[Path], None], *, tighten: bool) -> DataDir:
    """Lock the directory. `settle` checks it again afterwards, when no other process can be changing it."""
    try:
        _check_ours(path)
        lock_fd = _lock(path)
    except OSError as error:
        raise StorageError(f"data directory {path} cannot be used: {error.strerror or error}") from error
    try:
        settle(path)
        return DataDir(path, lock_fd, _tighten(path) if tighten else bool(path.stat().st_mode & 0o077))
    except OSError as error:
        os.close(lock_fd)
        raise StorageError(f"data directory {path} cannot be used: {error.strerror or error}") from error
    except BaseException:
        os.close(lock_fd)
        raise


def check_no_etcd(path: Path) -> None:
    """Raises StorageForeignError if the directory contains etcd's data. The text says how to migrate it."""
    if any(is_dir(path / "member" / part) for part in ("snap", "wal")):
        raise StorageForeignError(
            f"{path} is an etcd data directory (it contains 'member'), which trimaran cannot open: start etcd "
            "on it again and copy the data to a new directory with `trimaran migrate`, or save a snapshot and use "
            "`trimaran snapshot restore`; see docs/move-from-etcd.md"
        )


def check_finished(path: Path) -> None:
    """Raises StorageForeignError if a restore or a migration was interrupted while it filled the directory."""
    names = os.listdir(path)
    left = sorted(name for name in names if name.startswith(UNFINISHED_PREFIX))
    if left and _FORMAT not in names:
        raise StorageForeignError(
            f"{path} is the target of a running or interrupted restore or migration (it contains {left[0]!r}): if "
            "none is running, empty the directory and try again"
        )


def restore_markers(path: Path) -> tuple[Path, Path]:
    """The file that marks an incomplete restore: in the directory, or next to it if the directory did not exist."""
    real = Path(os.path.realpath(path))
    return real / _INCOMPLETE, real.parent / f".{real.name}{_INCOMPLETE}"


def check_no_failed_restore(path: Path) -> None:
    """Raises StorageForeignError, OSError."""
    if is_used(path):
        return
    for marker in restore_markers(path):
        if unless_too_long(lexists, marker):  # its name is longer than the directory's
            raise StorageForeignError(
                f"a restore or migration into {path} has failed, was interrupted or is still running: complete one "
                f"first. To start without its data, delete {marker}"
            )


def _mark_ours(path: Path) -> None:
    if _check_ours(path):
        unrelated = in_use(os.listdir(path))
        _write_format(path, {ID_LINE: new_directory_id(), **({_UNRELATED: json.dumps(unrelated)} if unrelated else {})})


def _check_unused(path: Path) -> None:
    if not _check_ours(path):
        raise StorageForeignError(f"{path} is already a trimaran data directory: choose another directory")


def make_dirs(path: Path, mode: int = 0o700) -> None:
    """Create a directory and its missing parents, durably."""
    missing = []
    while not exists(path):
        missing.append(path)
        path = path.parent
    for directory in reversed(missing):
        directory.mkdir(mode=mode, exist_ok=True)
        fsync_dir(directory.parent)


def _check_ours(path: Path) -> bool:
    """True if the directory has no data and must be marked, False if it is trimaran's; raises for any other."""
    names = set(names_in(path))
    if _FORMAT in names:
        read_format(path)
        return False
    check_finished(path)
    if data := sorted(filter(_DATA_NAME.fullmatch, names)):
        check_no_etcd(path)
        raise StorageForeignError(
            f"{path} contains {data[0]!r}, but is not a trimaran data directory (it has no file {_FORMAT!r}): choose "
            "another directory"
        )
    return True


def in_use(names: Iterable[str]) -> list[str]:
    """The names in a directory that an unused one does not have, sorted."""
    return sorted(
        name for name in names if not (name in _IGNORED or name.endswith(_KEY_SUFFIXES) or is_system_file(name))
    )


def _unrelated(path: Path) -> list[str]:
    try:
        return list(json.loads(read_format(path).get(_UNRELATED, "[]"))) if is_used(path) else []
    except (ValueError, TypeError) as error:
        raise StorageForeignError(f"{path / _FORMAT} has an invalid line {_UNRELATED!r}: {error}") from error


def read_format(path: Path) -> dict[str, str]:
    """What `claim` has recorded, by role. Raises OSError or StorageForeignError."""
    lines = (path / _FORMAT).read_text(encoding="utf-8", errors="replace").splitlines()
    magic, _, version = (lines[0] if lines else "").rpartition(" ")
    if magic != _MAGIC or not version.isdigit():
        raise StorageForeignError(
            f"{path / _FORMAT} was not written by trimaran: choose another directory, or see docs/disaster-recovery.md"
        )
    if int(version) > FORMAT_VERSION:
        raise StorageForeignError(
            f"{path} has format {version}, but this release supports up to {FORMAT_VERSION}: use a newer release"
        )
    found = {}
    for line in lines[1:]:
        role, _, name = line.partition(" ")
        found[role] = name
    return found


def _write_format(path: Path, found: dict[str, str]) -> None:
    """Write `format` durably, and all names in the directory. Does nothing if the content is the same."""
    version = _FORMAT_LOG_LINK if lexists(path / LOG_LINK) else _FORMAT_COMMON
    if _WRAPPERS in found:
        version = FORMAT_VERSION
    text = f"{_MAGIC} {version}\n" + "".join(f"{role} {name}\n" for role, name in sorted(found.items()))
    is_new = not exists(path / _FORMAT)
    if is_new or (path / _FORMAT).read_text(encoding="utf-8", errors="replace") != text:
        replace_file(path / _FORMAT, text.encode(), is_new=is_new)


def _file_id(file: int | Path) -> tuple[int, int]:
    status = os.stat(file)
    return status.st_dev, status.st_ino


def _lock(path: Path) -> int:
    fd = os.open(path / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    if (parent := _holders.get(_file_id(fd), os.getpid())) != os.getpid():
        # Even if the parent has closed it since: SQLite and LMDB would reuse the stale state that the fork has copied.
        os.close(fd)
        raise StorageLockedError(
            f"{path} was open in process {parent} when it forked this one, so it cannot be opened here. {_WORKERS_ADVICE}"
        )
    try:
        if not try_lock(fd):
            raise _in_use(path, fd)
        os.ftruncate(fd, 0)
        os.pwrite(fd, b"%d\n" % os.getpid(), 0)
    except BaseException:
        os.close(fd)
        raise
    return fd


def _in_use(path: Path, lock_fd: int) -> StorageLockedError:
    if _file_id(lock_fd) in _holders:  # the ID in the file may be that of a process in another container
        return StorageLockedError(
            f"{path} is already open in this process: use the node that has it open, close that node first, or "
            "choose another data directory"
        )
    holder = os.pread(lock_fd, 32, 0).decode("ascii", "replace").strip()
    who = f"process {holder}" if holder else "another process"
    return StorageLockedError(
        f"{path} is in use by {who}: stop it first, with any processes that share it, or choose another data "
        f"directory. If they are still stopping, retry in 20 s. {_WORKERS_ADVICE}"
    )


def _tighten(path: Path) -> bool:
    """Remove the permissions of group and others if the directory is ours alone; True if they remain."""
    status = path.stat()
    if not stat.S_IMODE(status.st_mode) & 0o077:
        return False
    if status.st_uid != os.geteuid() or _unrelated(path):
        return True
    path.chmod(0o700)
    return False
