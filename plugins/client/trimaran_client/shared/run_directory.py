"""The folder `trimaran.run` in a data directory. Only its owner and root can enter it, and it holds no data.

    socket     the host listens here once its node is ready
    wanted     asks the host to create the socket if it is missing
    host.lock  locked by the host, from before its process starts until its node has closed
    join.lock  locked while a client joins, and while a host decides to exit
    terms      see terms.py; replaced only under join.lock
    client-*   one for each client, locked while that is open; lists the leases that end with it
    host.log   the output of a background host
    notices    see notices.py

Invariant: a client's file gets its name only after it is locked, so one that is not locked has ended for good.
Methods raise OSError.
"""

from __future__ import annotations

import errno
import os
import socket
import stat
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final

from trimaran.disk.datadir import check_no_etcd, check_no_failed_restore, is_used, make_dirs
from trimaran.hooks.storage import StorageError
from trimaran_client.file_locks import NO_FORK, LockFile, is_locked, local_lock_option
from trimaran_client.log_relay import LOG
from trimaran_client.remote.endpoint import DIRECTORY_SOCKET
from trimaran_support.socket_paths import socket_address

_CLIENT: Final = "client-"
#: The inode of the file, which a copy of the directory does not have, and a lease ID. Zeros if the slot is free.
_SLOT: Final = Struct("<Qq")
_NO_LOCKS: Final = (errno.ENOLCK, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP)


class RunDirectory:
    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self.socket = data_dir / DIRECTORY_SOCKET
        self.path = self.socket.parent
        self.host_lock = self.path / "host.lock"
        self.join_lock = self.path / "join.lock"
        self.terms = self.path / "terms"
        self.log = self.path / "host.log"

    def create(self) -> None:
        """Raises StorageError if this process must not use the directory."""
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
            raise PermissionError(errno.EACCES, f"{self.path.name} belongs to user {status.st_uid}")
        if status.st_mode & 0o077:
            self.path.chmod(0o700)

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
        """None if it is locked already. Raises StorageError if the file system does not enforce the lock."""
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

    def is_served(self) -> bool:
        try:
            with socket.socket(socket.AF_UNIX) as probe, socket_address(str(self.socket)) as address:
                probe.setblocking(False)
                with suppress(BlockingIOError):  # its queue of connections is full
                    probe.connect(address)
        except (ConnectionRefusedError, FileNotFoundError, PermissionError):  # a new socket may still be root's
            return False
        return True

    # -- clients

    def add_client(self) -> ClientFile | None:
        """Only under `join_lock`. None if it should be tried again."""
        if (file := self.try_lock(self.path / "joining")) is None:
            return None
        try:
            file.path = file.path.rename(self.path / f"{_CLIENT}{os.urandom(8).hex()}")
            return ClientFile(file)
        except BaseException:
            file.close()
            raise

    def has_clients(self) -> bool:
        return any(map(is_locked, self._client_files()))

    def dead_clients(self) -> list[Path]:
        return [path for path in self._client_files() if not is_locked(path)]

    def _client_files(self) -> list[Path]:
        with suppress(FileNotFoundError):
            return [self.path / name for name in os.listdir(self.path) if name.startswith(_CLIENT)]
        return []


class ClientFile:
    """A client's own file (renewals.OwnLeases). It is not synced: a lease that it has lost still expires."""

    def __init__(self, file: LockFile) -> None:
        self._file = file
        self._inode = os.fstat(file.fileno()).st_ino
        self._offsets: dict[int, int] = {}
        self._free: list[int] = []
        self.is_in_place = file.is_in_place

    def add(self, lease_id: int) -> None:
        offset = self._free.pop() if self._free else len(self._offsets) * _SLOT.size
        self._offsets[lease_id] = offset
        self._write(offset, _SLOT.pack(self._inode, lease_id))

    def discard(self, lease_id: int) -> None:
        if (offset := self._offsets.pop(lease_id, None)) is not None:
            self._free.append(offset)
            self._write(offset, _SLOT.pack(0, 0))

    def _write(self, offset: int, slot: bytes) -> None:
        try:
            os.pwrite(self._file.fileno(), slot, offset)
        except OSError as error:
            LOG.warning("if this process dies, its locks last until their TTL: %s", error)
            with suppress(OSError):  # then the host cannot write either
                os.ftruncate(self._file.fileno(), 0)

    def close(self) -> None:
        """The host revokes the leases that are left."""
        with self._file:
            is_empty, self._offsets = not self._offsets, {}
            if is_empty:
                self._file.path.unlink(missing_ok=True)


def leases_of(client: Path) -> list[int]:
    try:
        content, own_inode = client.read_bytes(), client.stat().st_ino
    except FileNotFoundError:  # the client has closed in order
        return []
    slots = _SLOT.iter_unpack(content[: len(content) - len(content) % _SLOT.size])
    return [lease_id for inode, lease_id in slots if inode == own_inode]
