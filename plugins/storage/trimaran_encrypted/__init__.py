"""The wrapper `encrypted`: encryption at rest for any storage backend and any shared log. See docs/encryption.md."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, BinaryIO

from trimaran.hooks.order import SharedLog
from trimaran.hooks.spec import hookimpl
from trimaran.hooks.storage import LogStore, StateStore, StorageError
from trimaran.hooks.wrapper import Wrapper, WrapperOptions, WrapperPlugin
from trimaran_cipher.cipher import HEADER_BYTES, Key, id_in
from trimaran_cipher.files import encrypt_temporary_file
from trimaran_cipher.keyring import Keyring
from trimaran_encrypted.log import EncryptedLog
from trimaran_encrypted.shared_log import EncryptedSharedLog
from trimaran_encrypted.state import EncryptedState
from trimaran_support.key_report import KeyReport

__all__ = ["EncryptedOptions", "Encryption", "Keyring", "trimaran_wrapper"]

_INDEX_CONTEXT = b"I"


@dataclass(frozen=True, slots=True)
class EncryptedOptions:
    """`key_file` is created by `trimaran encryption add-key`."""

    key_file: Annotated[str, Path]


class Encryption(Wrapper):
    def __init__(self, keys: Keyring, state_cache_dir: Path | None = None) -> None:
        self._state_cache_dir = state_cache_dir
        self._keys = keys
        self._log: EncryptedLog | None = None
        self._state: EncryptedState | None = None
        self._shared: EncryptedSharedLog | None = None

    def wrap_log(self, log: LogStore) -> LogStore:
        self._log = EncryptedLog(log, self._keys)
        return self._log

    def wrap_state(self, state: StateStore) -> StateStore:
        self._state = EncryptedState(state, self._keys, self._log_keys)
        return self._state

    def wrap_shared_log(self, log: SharedLog) -> SharedLog:
        self._shared = EncryptedSharedLog(log, self._keys, self._state_cache_dir)
        return self._shared

    def wrap_temporary_file(self, file: BinaryIO) -> BinaryIO:
        return encrypt_temporary_file(file)

    def seal_index(self, data: bytes) -> bytes:
        """With the keys that the state needs, which a start from the index would otherwise not find out."""
        assert self._state is not None
        needed = b"".join(sorted(self._state.used)).hex().encode()
        return self._keys.active().seal(_INDEX_CONTEXT, b"%s\n%s" % (needed, data))

    def unseal_index(self, sealed: bytes) -> bytes:
        plaintext = self._keys.unseal(_INDEX_CONTEXT, sealed)
        if plaintext is None or self._state is None:
            raise StorageError("the index cannot be decrypted")
        line, _, data = plaintext.partition(b"\n")
        headers = bytes.fromhex(line.decode())
        needed = {headers[at : at + HEADER_BYTES] for at in range(0, len(headers), HEADER_BYTES)}
        if needed - {key.header for key in self._keys.keys_in_use(None)}:
            raise StorageError("the records may need a key that is missing")
        self._state.used |= needed
        return data

    def report(self) -> KeyReport:
        in_file, problem = self._keys.file_status()
        active = self._keys.active().id
        headers = set(() if self._log is None else self._log.used)
        if self._state is not None:
            headers = (headers - self._state.log_keys_kept) | self._state.used
        needed = {active, *map(id_in, headers)}
        snapshot = (0, "")
        if self._shared is not None:
            needed |= self._shared.use.needed()
            snapshot = self._shared.use.snapshot
        return KeyReport(active, tuple(in_file), tuple(sorted(needed)), problem, *snapshot)

    def learn(self, other: KeyReport) -> None:
        """Another member may know of a newer snapshot in the shared log."""
        if self._shared is not None and other.has_shared_log:
            self._shared.use.saved_by_peer(other.snapshot_index, other.snapshot_key)

    def _log_keys(self) -> list[Key]:
        return [] if self._log is None else self._keys.keys_in_use(self._log.loaded_with)


def _open(options: WrapperOptions) -> Wrapper:
    return Encryption(Keyring(Path(options.options.key_file), options.log), options.state_cache_dir)


@hookimpl
def trimaran_wrapper() -> WrapperPlugin:
    return WrapperPlugin(
        name="encrypted",
        summary="encrypts the log, the state, the shared log and temporary files",
        open=_open,
        changes_format=True,
        encrypts=True,
        options_type=EncryptedOptions,
    )
