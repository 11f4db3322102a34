"""The files through which a shared store's host and clients find each other, and see which of them are alive.

They are in the *run directory*: the folder `trimaran.run` in the data directory. Only its owner and root can enter it,
and it holds no data but a cache. Each process keeps a file locked, and the operating system releases that lock
when the process dies.

    socket      the host listens here once its node is ready
    counters    a socket, see counters.py
    wanted      asks the host to create the socket if it is missing
    host.lock   locked by the host, from before its process starts until its node has closed; has its error if it fails
    next.lock   locked by whoever provides the next host: a successor, or a process that waits for a host to exit
    guest.lock  locked by a host that serves only commands
    member.lock locked by the host of a cluster's member, whose clients then wait for its majority without a limit
    saving.lock locked by a stopping host that may need longer than usual, for its backup
    join.lock   locked during each step that changes who uses or hosts the store (participant.py)
    terms       see terms.py; replaced only under join.lock
    waived.*    named after terms: protections that they do not provide, such as an optional or forgotten observer
    client-*    one for each client, named after its terms and locked while it is open; lists the leases that end with it
    guest-*     one for each command (guest.py); these two are called `joining` until they are locked
    host.log    the output of a background host
    cache       see default_cache.py
    unarchived  see backup_failures.py
    notices     see notices.py
    ports       the ports that the background host listens on

The folder itself is locked by clients that have reached a host (trimaran_client/remote/visits.py).
Invariant: a client's file gets its name only after it is locked, so one that is not locked has ended for good.
Otherwise the host could find a new client's file before it is locked, and delete it as that of a dead client.
Methods raise OSError.
"""

from __future__ import annotations

import errno
import json
import os
import socket
import stat
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from struct import Struct
from typing import Final

from trimaran.disk.datadir import LOCK, check_no_etcd, check_no_failed_restore, is_used, make_dirs
from trimaran.disk.fsync import replace_file
from trimaran.failures import StartupError
from trimaran.file_status import exists
from trimaran.hooks.storage import StorageError, StorageLockedError
from trimaran_client.process.file_locks import NO_FORK, LockFile, is_locked, local_lock_option
from trimaran_client.process.log_relay import LOG
from trimaran_client.remote.endpoint import DIRECTORY_SOCKET, GUEST_LOCK, creation_advice, request_socket
from trimaran_host.shared.decision import Facts, StoreState
from trimaran_host.shared.terms import StoreConflictError, Terms
from trimaran_support.socket_paths import socket_address

_CLIENT: Final = "client-"
_GUEST: Final = "guest-"
_WAIVED: Final = "waived."
_FAILURE_BYTES: Final = 4096
#: The inode of the file, which a copy of the directory does not have, and a lease ID. Zeros if the slot is free.
_SLOT: Final = Struct("<Qq")
_NO_LOCKS: Final = (errno.ENOLCK, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP)


class RunDirectory:
    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.socket = data_dir / DIRECTORY_SOCKET
        self.path = self.socket.parent
        self.host_lock = self.path / "host.lock"
        self.next_lock = self.path / "next.lock"
        self.guest_lock = data_dir / GUEST_LOCK
        self.member_lock = self.path / "member.lock"
        self.saving_lock = self.path / "saving.lock"
        self.join_lock = self.path / "join.lock"
        self.terms = self.path / "terms"
        self.log = self.path / "host.log"
        self.backup_failures = self.path / "unarchived"

    def create(self) -> None:
        """Create the run directory if it is missing. Raises StorageError if this process must not use it."""
        check_no_failed_restore(self.data_dir)
        check_no_etcd(self.data_dir)
        make_dirs(self.data_dir)
        if option := local_lock_option(self.data_dir):
            raise self._unreliable(f"it is mounted with {option}")
        with suppress(FileExistsError):
            self.path.mkdir(0o700)
            if os.geteuid() == 0:
                owner = (self.data_dir / "format" if is_used(self.data_dir) else self.data_dir).stat()
                os.lchown(self.path, owner.st_uid, owner.st_gid)
        status = self.path.lstat()
        if not stat.S_ISDIR(status.st_mode):
            raise StorageError(f"{self.path} is not a directory: remove it")
        if os.geteuid() not in (0, status.st_uid):
            self._use_foreign(status.st_uid)
        elif status.st_mode & 0o077:
            self.path.chmod(0o700)

    def _use_foreign(self, owner: int) -> None:
        from trimaran_host.shared.foreign_folder import has_one_owner, take_over  # only now, because it is rare

        try:
            if not has_one_owner(self.path):
                take_over(self.path)
        except PermissionError as error:
            raise PermissionError(errno.EACCES, f"{self.path.name} belongs to user {owner}") from error

    def other_owner(self) -> tuple[int, int] | None:
        """If root opens another user's store: that user and group, who must keep access to all its files."""
        status = self.path.lstat()
        return (status.st_uid, status.st_gid) if os.geteuid() == 0 != status.st_uid else None

    def open(self, path: Path, flags: int = 0) -> LockFile:
        """Open or create one of its files."""
        flags |= os.O_RDWR | os.O_NOFOLLOW
        with NO_FORK:
            with suppress(FileExistsError):
                path.touch(0o600, exist_ok=False)
                self.give_to_owner(path)
            return LockFile(path, os.open(path, flags))

    def give_to_owner(self, path: Path) -> None:
        if owner := self.other_owner():
            os.lchown(path, *owner)

    def try_lock(self, path: Path) -> LockFile | None:
        """Lock a file; None if it is locked already. Raises StorageError if the file system does not enforce it."""
        file = self.open(path)
        try:
            if file.try_lock():
                if not is_locked(path) and file.is_in_place():
                    raise self._unreliable("it granted the same lock twice")
                return file
        except BaseException as error:
            file.close()
            if isinstance(error, OSError) and error.errno in _NO_LOCKS:
                raise self._unreliable(f"flock: {error.strerror}") from error
            raise
        file.close()
        return None

    def _unreliable(self, reason: str) -> StorageError:
        return StorageError(
            f"the file system of {self.data_dir} has no reliable locks ({reason}): use a directory on a local disk"
        )

    def names(self, path: Path, descriptor: int) -> bool:
        with suppress(FileNotFoundError, NotADirectoryError):
            return os.path.samestat(path.stat(), os.fstat(descriptor))
        return False

    def rename(self, path: Path, target: Path) -> None:
        path.replace(target)

    def remove(self, path: Path) -> None:
        path.unlink(missing_ok=True)

    def request_socket(self) -> None:
        request_socket(self.data_dir)

    # -- facts

    def observe_locks(self) -> Facts:
        clients: set[str] = set()
        for path in (files := self._files(_CLIENT, _GUEST)):
            if path.name.startswith(_CLIENT) and path.suffix[1:] not in clients and is_locked(path):
                clients.add(path.suffix[1:])
        has_guests = any(is_locked(path) for path in files if path.name.startswith(_GUEST))
        has_next = is_locked(self.next_lock)  # first, because a successor renames it to host.lock
        return Facts(frozenset(clients), has_guests, is_locked(self.host_lock), has_next, is_locked(self.guest_lock))

    def observe(self, *, is_exclusive: bool = False) -> Facts:
        """Read the facts. The data's lock is probed only under `join_lock`, as that would disturb a starting host."""
        facts = self.observe_locks()._replace(terms=self.read_terms())
        is_wanted = bool(facts.clients) or facts.has_guests or facts.has_server
        return facts._replace(
            waived=frozenset((path.suffix[1:], name) for path in self._files(_WAIVED) for name in _lines(path)),
            is_served=is_wanted and self._accepts() and self.read_terms() == facts.terms,
            has_data=is_used(self.data_dir),
            is_taken=is_exclusive and not facts.has_host and is_locked(self.data_dir / LOCK),
            failure=self.read_failure(),
            failed_environments=self.failed_environments() if self.has_failing_backup() else frozenset(),
        )

    def has_failing_backup(self) -> bool:
        return is_locked(self.backup_failures)

    def failed_environments(self) -> frozenset[str]:
        """The environments whose hosts have failed since the last good upload, even if that host has exited."""
        return frozenset(_lines(self.backup_failures))

    def _accepts(self) -> bool:
        try:
            with socket.socket(socket.AF_UNIX) as probe, socket_address(str(self.socket)) as address:
                probe.setblocking(False)
                with suppress(BlockingIOError):  # its queue of connections is full
                    probe.connect(address)
        except (ConnectionRefusedError, FileNotFoundError, PermissionError):  # a new socket may still be root's
            return False
        return True

    def obstacle(self, store: StoreState) -> StartupError:
        """Why there can be no host in this state."""
        if store is StoreState.TAKEN:
            return StorageLockedError(
                f"{self.data_dir} is in use by a node or command that does not share it: stop that, or open it with "
                "open_store there too"
            )
        if store is StoreState.SERVER_DOWN:
            return StartupError(
                f"`trimaran serve` has stopped on {self.data_dir}: start it again. To continue without it and its "
                f"settings, stop all processes that have the store open, and delete {self.terms}"
            )
        if exists(self.path / "trimaran.settings"):
            return StartupError(
                f"the store of {self.data_dir} is in a shared log, such as PostgreSQL: start its program"
            )
        advice = creation_advice(self.data_dir)
        return StartupError(f"no process has this directory open, and it contains no store's data: {advice}")

    def read_terms(self) -> Terms | None:
        try:
            found = dict(json.loads(self.terms.read_bytes()))
            # The file outlives its host. In that of releases 0.6 to 0.8, only this field has the true release and settings.
            found = found.get("exact", found)
            return Terms(str(found["version"]), dict(found["settings"]), bool(found["is_server"]))
        except (FileNotFoundError, NotADirectoryError):
            return None
        except (ValueError, KeyError, TypeError) as error:
            raise self.unknown_terms() from error

    def unknown_terms(self) -> StoreConflictError:
        return StoreConflictError(
            f"{self.terms} is missing or damaged: stop all processes that have the store open, and delete it"
        )

    def write_terms(self, terms: Terms) -> None:
        replace_file(self.terms, json.dumps(terms._asdict()).encode())
        self.give_to_owner(self.terms)

    def waive(self, terms: Terms, names: Collection[str]) -> None:
        if names:
            with self.open(self.path / f"{_WAIVED}{terms.digest}", os.O_APPEND) as file:
                os.write(file.fileno(), "".join(f"{name}\n" for name in names).encode())

    def clear_waived(self) -> None:
        for path in self._files(_WAIVED):
            self.remove(path)

    def read_failure(self) -> str:
        """A word that differs for each failure, and the error of the last host; "" if there is none."""
        with suppress(OSError):  # looking for the host reports it
            return self.host_lock.read_text("utf-8", "replace").strip()
        return ""

    @contextmanager
    def explained(self) -> Iterator[None]:
        """Turns an OSError into a StorageError."""
        try:
            yield
        except OSError as error:
            advice = "; all processes must run as the user who owns it" if isinstance(error, PermissionError) else ""
            raise StorageError(f"data directory {self.data_dir} cannot be used: {error}{advice}") from error

    # -- clients

    def add_client(self, digest: str) -> LockFile | None:
        """Create and lock a client's file; None if that should be tried again. The caller holds `join_lock`."""
        return self._add(f"{_CLIENT}{os.urandom(8).hex()}.{digest}")

    def add_guest(self) -> LockFile | None:
        return self._add(f"{_GUEST}{os.urandom(8).hex()}")

    def _add(self, name: str) -> LockFile | None:
        if (file := self.try_lock(self.path / "joining")) is not None:
            try:
                file.path = file.path.rename(self.path / name)
            except BaseException:
                file.close()
                raise
        return file

    def client_files(self) -> list[Path]:
        return self._files(_CLIENT, _GUEST)

    def dead_clients(self) -> list[Path]:
        return [path for path in self.client_files() if not is_locked(path)]

    def _files(self, *prefixes: str) -> list[Path]:
        with suppress(FileNotFoundError, NotADirectoryError):
            return [self.path / name for name in os.listdir(self.path) if name.startswith(prefixes)]
        return []


def _lines(path: Path) -> list[str]:
    with suppress(FileNotFoundError):
        return path.read_text("utf-8", "replace").split("\n")[:-1]
    return []


def write_failure(host_lock: LockFile, error: str) -> None:
    """Write the host's error to its lock file. A ready host writes "", which reserves space to report a full disk."""
    text = error and f"{os.urandom(4).hex()} {error}"
    with suppress(OSError):  # the clients still notice that the host has stopped
        os.pwrite(host_lock.fileno(), text.encode("utf-8", "replace").ljust(_FAILURE_BYTES)[:_FAILURE_BYTES], 0)


class ClientFile:
    """The file that a client keeps locked while it has the store open (implements renewals.OwnLeases).

    It lists the leases that the host should revoke if the client dies. It is not synced: a lease that is missing from
    it still expires by its TTL.
    """

    def __init__(self) -> None:
        self._file: LockFile | None = None
        self._offsets: dict[int, int] = {}
        self._free: list[int] = []

    def is_in_place(self) -> bool:
        return self._file is not None and self._file.is_in_place()

    def move_to(self, file: LockFile) -> None:
        if self._file is not None:
            with self._file:
                os.ftruncate(self._file.fileno(), 0)  # or a host that finds it again would revoke the leases
        self._file, self._inode = file, os.fstat(file.fileno()).st_ino
        for lease_id, offset in self._offsets.items():
            self._write(offset, _SLOT.pack(self._inode, lease_id))

    def add(self, lease_id: int) -> None:
        offset = self._free.pop() if self._free else len(self._offsets) * _SLOT.size
        self._offsets[lease_id] = offset
        self._write(offset, _SLOT.pack(self._inode, lease_id))

    def discard(self, lease_id: int) -> None:
        if (offset := self._offsets.pop(lease_id, None)) is not None:
            self._free.append(offset)
            self._write(offset, _SLOT.pack(0, 0))

    def _write(self, offset: int, slot: bytes) -> None:
        if self._file is None:
            return
        try:
            os.pwrite(self._file.fileno(), slot, offset)
        except OSError as error:
            LOG.warning("if this process dies, its locks last until their TTL: %s", error)
            with suppress(OSError):  # then the host cannot write either
                os.ftruncate(self._file.fileno(), 0)

    def close(self) -> None:
        """Close the file, and delete it if it lists no lease. The host revokes the leases that are left."""
        file, is_empty, self._file, self._offsets = self._file, not self._offsets, None, {}
        if file is not None:
            with file, suppress(OSError):  # then a host removes it
                if is_empty:
                    file.path.unlink()


def leases_of(client: Path) -> list[int]:
    try:
        content, own_inode = client.read_bytes(), client.stat().st_ino
    except FileNotFoundError:  # the client has closed in order
        return []
    slots = _SLOT.iter_unpack(content[: len(content) - len(content) % _SLOT.size])
    return [lease_id for inode, lease_id in slots if inode == own_inode]
