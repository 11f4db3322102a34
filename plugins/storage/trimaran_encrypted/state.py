"""Encrypts the records and bucket values of any state store. Bucket keys stay visible, because they must keep their order.

`defragment` re-encrypts the state with the active key. Log entries cannot be rewritten safely: a crash could lose
acknowledged ones. So the older keys that the log may still need are kept in a hidden bucket, encrypted with the active key,
and can then be removed from the key file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import chain
from typing import Final

from trimaran.hooks.storage import StateSnapshot, StateStore, read_revisions
from trimaran.hooks.wrapper import ForwardingSnapshot, ForwardingState
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision, in_parts
from trimaran_cipher.cipher import HEADER_BYTES, Key
from trimaran_cipher.keyring import Keyring
from trimaran_encrypted.records import seal_revisions, unseal_revision

_LOG_KEYS_BUCKET: Final = "encryptionLogKeys"
#: This many records are encrypted at a time, or fewer once they have this size. The compiled cipher holds the GIL, so one
#: call for a whole mass delete would stop the member's loop.
_PART_RECORDS: Final = 32
_PART_BYTES: Final = 1024 * 1024

Pairs = Iterable[tuple[bytes, bytes]]


class EncryptedState(ForwardingState):
    """`log_keys` returns the keys that the log may need.

    Attributes:
        used: the headers of the keys that the state needs. It is complete after a start, which reads either
            everything or the saved index.
        log_keys_kept: the headers of the keys in the hidden bucket.
    """

    def __init__(self, inner: StateStore, keys: Keyring, log_keys: Callable[[], Sequence[Key]]) -> None:
        super().__init__(inner)
        self._keys = keys
        self._log_keys = log_keys
        self.used: set[bytes] = set()
        kept = [Key(secret) for _, secret in self.scan(_LOG_KEYS_BUCKET)]
        keys.add(kept)
        self.log_keys_kept = {key.header for key in kept}

    def commit(self, batch: WriteBatch) -> None:
        key = self._keys.active()
        self.used.add(key.header)
        sealed = WriteBatch()
        sealed.add(list(_seal_in_parts(key, batch.revisions)))
        sealed.dropped = batch.dropped
        for bucket, pairs in batch.pairs.items():
            sealed.pairs[bucket] = dict.fromkeys(pairs)
            sealed.pairs[bucket].update(_seal_pairs(key, bucket, [(k, v) for k, v in pairs.items() if v is not None]))
        self.inner.commit(sealed)

    def get(self, bucket: str, key: bytes) -> bytes | None:
        sealed = self.inner.get(bucket, key)
        if sealed is None:
            return None
        self.used.add(sealed[:HEADER_BYTES])
        return _unseal_value(self._keys, bucket, key, sealed)

    def scan(self, bucket: str) -> Pairs:
        pairs = list(self.inner.scan(bucket))
        self.used.update({sealed[:HEADER_BYTES] for _, sealed in pairs})
        return list(_unseal_pairs(self._keys, bucket, pairs))

    def revision(self, main: int, sub: int) -> bytes | None:
        sealed = self.inner.revision(main, sub)
        return None if sealed is None else unseal_revision(self._keys, main, sub, sealed).wire

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> list[bytes | None]:
        return [
            None if sealed is None else unseal_revision(self._keys, main, sub, sealed).wire
            for (main, sub), sealed in zip(positions, read_revisions(self.inner, positions), strict=True)
        ]

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        """Whole records: keys and numbers are encrypted with the value, and `used` depends on seeing every record."""
        return self.revisions(start, limit)

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        records = self.inner.revisions(start, limit)
        self.used.update({record.wire[:HEADER_BYTES] for record in records})
        return list(_unseal_revisions(self._keys, records))

    def snapshot(self) -> StateSnapshot:
        return _EncryptedSnapshot(self.inner.snapshot(), self._keys)

    def install_bytes(self, buckets: Mapping[str, Pairs], revisions: Iterable[Revision]) -> int | None:
        key = self._keys.active()
        sealed = {bucket: _seal_when_read(key, bucket, pairs) for bucket, pairs in buckets.items()}
        return super().install_bytes(sealed, _seal_in_parts(key, revisions))

    def install(self, buckets: Mapping[str, Pairs], revisions: Iterable[Revision]) -> None:
        key = self._keys.active()
        kept = self._older_log_keys(key)
        buckets = {**buckets, _LOG_KEYS_BUCKET: kept}
        sealed = {bucket: _seal_when_read(key, bucket, pairs) for bucket, pairs in buckets.items()}
        self.used.add(key.header)  # a failed install may have taken effect
        self.inner.install(sealed, _seal_in_parts(key, revisions))
        self.used, self.log_keys_kept = {key.header}, {header for header, _ in kept}

    def defragment(self) -> None:
        key = self._keys.reload()  # success must mean that no other key is needed, so an invalid file is an error here
        if self._needs_other_keys(key):
            with closing(self.snapshot()) as snapshot:
                self.install({bucket: snapshot.scan(bucket) for bucket in snapshot.buckets()}, snapshot.revisions())
            self._keys.log.info("state_reencrypted", key=key.id)
        else:
            self.inner.sync()  # otherwise a crash could bring back compacted records of another key
            self.used = {key.header}
        self.inner.defragment()

    def _older_log_keys(self, active: Key) -> list[tuple[bytes, bytes]]:
        return [(key.header, key.secret) for key in self._log_keys() if key.id != active.id]

    def _needs_other_keys(self, active: Key) -> bool:
        if list(self.scan(_LOG_KEYS_BUCKET)) != self._older_log_keys(active):
            return True
        with closing(self.inner.snapshot()) as snapshot:
            values = (value for bucket in snapshot.buckets() for _, value in snapshot.scan(bucket))
            records = (record.wire for record in snapshot.revisions())
            # The readers run to their end: an abandoned one could not be finalized once the snapshot is closed.
            return sum(not sealed.startswith(active.header) for sealed in chain(values, records)) > 0


class _EncryptedSnapshot(ForwardingSnapshot):
    def __init__(self, inner: StateSnapshot, keys: Keyring) -> None:
        super().__init__(inner)
        self._keys = keys

    def buckets(self) -> Sequence[str]:
        return [bucket for bucket in self.inner.buckets() if bucket != _LOG_KEYS_BUCKET]

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return _unseal_pairs(self._keys, bucket, self.inner.scan(bucket))

    def revisions(self) -> Iterator[Revision]:
        return _unseal_revisions(self._keys, self.inner.revisions())


def _context(bucket: str, name: bytes) -> bytes:
    return b"P" + bucket.encode() + b"\0" + name


def _seal_pairs(key: Key, bucket: str, pairs: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    sealed: list[bytes] = []
    for first in range(0, len(pairs), _PART_RECORDS):
        part = pairs[first : first + _PART_RECORDS]
        sealed += key.seal_all([_context(bucket, name) for name, _ in part], [value for _, value in part])
    return [(name, value) for (name, _), value in zip(pairs, sealed, strict=True)]


def _seal_when_read(key: Key, bucket: str, pairs: Pairs) -> Iterator[tuple[bytes, bytes]]:
    """The kernel's checksums are known only after the records have been read."""
    yield from _seal_pairs(key, bucket, list(pairs))


def _unseal_value(keys: Keyring, bucket: str, name: bytes, sealed: bytes) -> bytes:
    value = keys.unseal(_context(bucket, name), sealed)
    if value is None:
        raise keys.failure(f"{name!r} in the state's bucket {bucket!r}", sealed)
    return value


def _unseal_pairs(keys: Keyring, bucket: str, pairs: Pairs) -> Iterator[tuple[bytes, bytes]]:
    return ((name, _unseal_value(keys, bucket, name, sealed)) for name, sealed in pairs)


def _seal_in_parts(key: Key, revisions: Iterable[Revision]) -> Iterator[Revision]:
    for part in in_parts(revisions, _PART_RECORDS, _PART_BYTES):
        yield from seal_revisions(key, part)


def _unseal_revisions(keys: Keyring, revisions: Iterable[Revision]) -> Iterator[Revision]:
    return (unseal_revision(keys, record.main, record.sub, record.wire) for record in revisions)
