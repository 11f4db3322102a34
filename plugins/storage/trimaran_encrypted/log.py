"""Encrypts the entries of any log store. Their indexes and terms, and the hard state, stay visible."""

from __future__ import annotations

from collections.abc import Sequence

from trimaran.hooks.storage import LogContents, LogStore
from trimaran.hooks.wrapper import ForwardingLog
from trimaran.order import Entry, HardState
from trimaran_cipher.cipher import HEADER_BYTES
from trimaran_cipher.keyring import Keyring
from trimaran_encrypted.records import seal_entries, unseal_entry


class EncryptedLog(ForwardingLog):
    def __init__(self, inner: LogStore, keys: Keyring) -> None:
        super().__init__(inner)
        self._keys = keys
        #: The headers of the keys that the loaded entries need; None before `load`.
        self.loaded_with: set[bytes] | None = None
        #: The headers of the keys of all entries that were loaded or appended.
        self.used: frozenset[bytes] = frozenset()

    def load(self) -> LogContents:
        contents = self.inner.load()
        entries = [unseal_entry(self._keys, entry) for entry in contents.entries]
        self.loaded_with = {entry.data[:HEADER_BYTES] for entry in contents.entries}
        self.used |= self.loaded_with
        return contents._replace(entries=entries)

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        if entries:
            key = self._keys.active()
            if key.header not in self.used:
                self.used |= {key.header}
            entries = seal_entries(key, entries)
        self.inner.append(entries, hard_state)
