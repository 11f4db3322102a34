"""Encrypts log entries and revision records, each bound to its position. Every Put passes here, so this is compiled.

An encrypted revision record shows only its position: the key and the other fields are sealed together with `wire`.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final

from trimaran.mvcc.revision import Revision
from trimaran.order import Entry
from trimaran_cipher.cipher import Key
from trimaran_cipher.keyring import Keyring

#: Each kind of message has its own first byte of context. The others are P (state.py), B, M, S (shared_log.py) and F, T
#: (files.py).
_entry_context: Final = Struct(">cQQB").pack
_revision_context: Final = Struct(">cQQ").pack
#: create_revision, version, lease, tombstone, length of the key.
_FIELDS: Final = Struct(">QQq?I")
_FIELDS_BYTES: Final[int] = _FIELDS.size
_pack_fields: Final = _FIELDS.pack


def seal_entries(key: Key, entries: Sequence[Entry]) -> list[Entry]:
    contexts = [_entry_context(b"E", entry.index, entry.term, entry.kind) for entry in entries]
    sealed = key.seal_all(contexts, [entry.data for entry in entries])
    return [Entry(entry.term, entry.index, entry.kind, sealed[number]) for number, entry in enumerate(entries)]


def unseal_entry(keys: Keyring, entry: Entry) -> Entry:
    data = keys.unseal(_entry_context(b"E", entry.index, entry.term, entry.kind), entry.data)
    if data is None:
        raise keys.failure(f"log entry {entry.index}", entry.data)
    return Entry(entry.term, entry.index, entry.kind, data)


def seal_revisions(key: Key, records: list[Revision]) -> list[Revision]:
    contexts = [_revision_context(b"R", record.main, record.sub) for record in records]
    sealed = key.seal_all(contexts, [_plaintext(record) for record in records])
    return [Revision(each.main, each.sub, b"", 0, 0, 0, False, sealed[number]) for number, each in enumerate(records)]


def _plaintext(record: Revision) -> bytes:
    fields = _pack_fields(record.create_revision, record.version, record.lease, record.tombstone, len(record.key))
    return b"".join([fields, record.key, record.wire])


def unseal_revision(keys: Keyring, main: int, sub: int, sealed: bytes) -> Revision:
    data = keys.unseal(_revision_context(b"R", main, sub), sealed)
    if data is None:
        raise keys.failure(f"revision {main}.{sub}", sealed)
    created, version, lease, tombstone, key_bytes = _FIELDS.unpack_from(data)
    end: int = _FIELDS_BYTES + key_bytes
    return Revision(main, sub, data[_FIELDS_BYTES:end], created, version, lease, tombstone, data[end:])
