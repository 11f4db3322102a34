"""The keys of a running process. They follow the key file, so a rotation needs no restart.

A key is never forgotten while the process runs: a lagging member may still have to read data that was sealed with it.
A file that does not continue the previous one, such as another cluster's or an outdated copy, is ignored.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from trimaran.file_status import exists, seems
from trimaran.hooks.log import Logger, QuietLog
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError, StorageUnrecognizedError
from trimaran_cipher.cipher import HEADER_BYTES, Key, key_id_of
from trimaran_cipher.key_file import KeyFile, KeyFileError, read_key_file, retired_path
from trimaran_support.key_files import exposure


class Keyring:
    """Thread-safe. Raises KeyFileError."""

    def __init__(self, path: Path, log: Logger | None = None) -> None:
        self.path = path.absolute()
        self.log = log or QuietLog()
        self._name = str(self.path)
        self._lock = threading.Lock()
        self._version = self._file_version()
        contents = read_key_file(self.path)
        if reason := exposure(self.path):
            self.log.warning("key_open_to_others", reason=reason)
        self._active = contents.active
        self._by_header = {key.header: key for key in contents.keys}
        self._ever_active = {contents.active.header}
        #: The keys that were added after the active one, in order. A file without the active key may activate these.
        self._upcoming = [key.header for key in contents.upcoming]
        self._followed = b""
        self._in_file = contents.keys
        self._problem = ""

    def active(self) -> Key:
        """The key to encrypt with. If the file has become invalid, this is logged, and the last valid keys stay in use."""
        if self._file_version() != self._version:
            try:
                self.reload()
            except KeyFileError as error:
                self.log.error("key_file_invalid", error=str(error), next_step="fix the file before the next restart")
        return self._active

    def reload(self) -> Key:
        """Read the file now, and return its active key. Raises KeyFileError."""
        with self._lock:
            version = self._file_version()
            try:
                self._in_file, self._problem = (), ""
                contents = read_key_file(self.path)
                self._in_file = contents.keys
                self._adopt(contents)
            except KeyFileError as error:
                self._problem = str(error)
                raise
            finally:
                self._version = version  # last: other threads compare it without the lock
            return self._active

    def _adopt(self, contents: KeyFile) -> None:
        keys = {key.header: key for key in contents.keys}
        if self._active.header not in keys and contents.active.header not in set(self._upcoming) - self._ever_active:
            raise KeyFileError(
                f"the key file {self.path} lacks the active key {self._active.id}, so it is ignored: put the right file "
                "back, or add the key with `trimaran encryption restore-key`"
            )
        self._by_header = self._by_header | keys
        active = next((key for key in contents.upcoming if key.header == self._followed), contents.active)
        self._upcoming = [key.header for key in contents._replace(active=active).upcoming]
        self._activate(active)

    def _activate(self, key: Key) -> None:
        self._ever_active.add(key.header)
        if key.id != self._active.id:
            self.log.info("encryption_key_activated", key=key.id)
        self._active = key

    def follow(self, header: bytes) -> None:
        """Another member has written to the shared log with this key. If it is newer than the active one, use it too.

        Otherwise a member that was away during a rotation would write with a key that the others no longer have.
        """
        with self._lock:
            if header in self._upcoming:
                del self._upcoming[: self._upcoming.index(header) + 1]
                self._followed = header
                self._activate(self._by_header[header])

    def file_status(self) -> tuple[list[str], str]:
        """The IDs of the keys in the file, and the reason if the file is ignored."""
        self.active()
        if self._problem:
            with suppress(KeyFileError):  # logged already; it may end without a change of the file
                self.reload()
        with self._lock:
            return [key.id for key in self._in_file], self._problem

    def _file_version(self) -> tuple[int, int, int] | None:
        try:
            status = os.stat(self._name)
        except OSError:
            return None  # differs from the last version, so `reload` reports the error
        return status.st_ino, status.st_ctime_ns, status.st_size

    def add(self, keys: Iterable[Key]) -> None:
        """Also decrypt with these."""
        with self._lock:
            self._by_header = self._by_header | {key.header: key for key in keys}

    def keys_in_use(self, headers: Iterable[bytes] | None) -> list[Key]:
        """The keys with these headers and those that have been active in this process; all keys for None."""
        with self._lock:
            wanted = self._by_header.keys() if headers is None else self._ever_active.union(headers)
            return [self._by_header[header] for header in sorted(wanted)]

    def unseal(self, context: bytes, sealed: bytes) -> bytes | None:
        """None if it cannot be decrypted; `failure` has the reason."""
        key = self._by_header.get(sealed[:HEADER_BYTES])
        return self._unseal_with_new_key(context, sealed) if key is None else key.unseal(context, sealed)

    def _unseal_with_new_key(self, context: bytes, sealed: bytes) -> bytes | None:
        """A key that decrypts the cluster's data is one of the cluster's, even if its file has been ignored so far."""
        self.active()
        with self._lock:
            key = next((key for key in self._in_file if sealed.startswith(key.header)), None)
            plaintext = None if key is None else key.unseal(context, sealed)
            if key is not None and plaintext is not None and key.header not in self._by_header:
                self._by_header = self._by_header | {key.header: key}
                self._upcoming.append(key.header)
                self._version = (0, 0, 0)  # the file is read again before the next write
        return plaintext

    def failure(self, what: str, sealed: bytes) -> StorageError:
        key_id = key_id_of(sealed)
        if key_id is None:
            return StorageUnrecognizedError(f"{what} is not encrypted, or is damaged: see docs/encryption.md")
        if not any(_is_alike(sealed[:HEADER_BYTES], header) for header in self._by_header):
            advice = "use the key file that has it"
            if seems(exists, retired_path(self.path, key_id)):
                advice = f"put it back with `trimaran encryption restore-key {self.path} {key_id}`"
            return StorageForeignError(f"{what} is encrypted with key {key_id}, which is not in {self.path}: {advice}")
        return StorageCorruptError(f"{what} failed authentication: it is damaged or was tampered with")


def _is_alike(found: bytes, header: bytes) -> bool:
    """Key IDs are random, so one that differs from a known one in a single byte is that one, damaged."""
    return sum(one != other for one, other in zip(found, header, strict=True)) <= 1
