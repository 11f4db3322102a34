"""Encrypts the batches, the snapshot and the messages in any shared log. All are bound to the log's cluster ID.

The log assigns a batch its index only after it is encrypted, so a batch is bound to its random mark instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from struct import Struct
from typing import Final

from trimaran.disk.scratch import scratch_directory, scratch_file
from trimaran.hooks.order import AskableLog, Batch, PendingCall, Position, SharedLog, SharedLogError, View
from trimaran.hooks.storage import StorageError
from trimaran.hooks.wrapper import ForwardingSharedLog
from trimaran_cipher.cipher import HEADER_BYTES, id_in
from trimaran_cipher.files import BLOCK_BYTES, StreamEncoder, key_header_of, open_stream
from trimaran_cipher.keyring import Keyring
from trimaran_encrypted.shared_use import SharedKeyUse

_BATCH: Final = Struct(">cQQQ")
_MESSAGE: Final = Struct(">cQQ")
_SNAPSHOT: Final = Struct(">cQQQQ")


class EncryptedSharedLog(ForwardingSharedLog):
    def __init__(self, inner: SharedLog, keys: Keyring, directory: Path | None = None) -> None:
        super().__init__(inner)
        self._directory = directory
        self._keys = keys
        self._askable = inner if isinstance(inner, AskableLog) else None
        self._verified = False
        self.use = SharedKeyUse()

    def append(self, after: int, mark: int, count: int, data: bytes) -> View:
        return self._appended(after, self.inner.append(after, mark, count, self._seal(mark, count, data)))

    def ask_append(self, after: int, mark: int, count: int, data: bytes) -> PendingCall | None:
        if self._askable is None:
            return None
        call = self._askable.ask_append(after, mark, count, self._seal(mark, count, data))
        return None if call is None else _PendingView(call, partial(self._appended, after))

    def read(self, after: int) -> View:
        return self._unseal(after, self.inner.read(after))

    def ask_read(self, after: int) -> PendingCall | None:
        call = None if self._askable is None else self._askable.ask_read(after)
        return None if call is None else _PendingView(call, partial(self._unseal, after))

    def _seal(self, mark: int, count: int, data: bytes) -> bytes:
        key = self._keys.active()
        self.use.appending(key.id)
        return key.seal(_BATCH.pack(b"B", self.cluster_id, mark, count), data)

    def _appended(self, after: int, view: View) -> View:
        self.use.appended(view.last)
        return self._unseal(after, view)

    def _unseal(self, after: int, view: View) -> View:
        self.use.viewed(view.last)
        return view._replace(batches=[self._unseal_batch(after, batch) for batch in view.batches])

    def _unseal_batch(self, after: int, batch: Batch) -> Batch:
        if batch.last <= after or not batch.data:  # the member has these entries, whose key may be retired
            return batch._replace(data=b"")
        self.use.read(batch.last, id_in(batch.data))
        data = self._keys.unseal(_BATCH.pack(b"B", self.cluster_id, batch.mark, batch.count), batch.data)
        if data is None:
            raise SharedLogError(str(self._keys.failure(f"entry {batch.last} of the shared log", batch.data)))
        self._keys.follow(batch.data[:HEADER_BYTES])
        return batch._replace(data=data)

    def post(self, letters: Sequence[tuple[int, bytes]]) -> None:
        key = self._keys.active()
        self.inner.post([(to, key.seal(_MESSAGE.pack(b"M", self.cluster_id, to), data)) for to, data in letters])

    def wait(self, member: int, timeout_s: float) -> Sequence[bytes]:
        messages = []
        for sealed in self.inner.wait(member, timeout_s):
            message = self._keys.unseal(_MESSAGE.pack(b"M", self.cluster_id, member), sealed)
            if message is None:
                self._keys.log.warning("message_dropped", reason=str(self._keys.failure("a member's message", sealed)))
            else:
                messages.append(message)
        return messages

    def save(self, position: Position, parts: Iterator[bytes]) -> bool:
        key = self._keys.active()
        encoder = StreamEncoder(key, _SNAPSHOT.pack(b"S", self.cluster_id, *position))

        def sealed() -> Iterator[bytes]:
            yield from filter(None, map(encoder.update, parts))
            yield encoder.finish()

        is_saved = self.inner.save(position, sealed())
        if is_saved:
            self.use.saved(position.index, key.id)
        return is_saved

    def load(self, write: Callable[[bytes], object]) -> Position | None:
        # The snapshot is bound to its position, which is known only at the end, so the ciphertext is spooled first.
        with scratch_file(scratch_directory(self._directory)) as spool:
            position = self.inner.load(spool.write)
            if position is None:
                return None
            header = key_header_of(spool)
            self.use.loaded(position.index, id_in(header))
            context = _SNAPSHOT.pack(b"S", self.cluster_id, *position)
            try:
                with open_stream(spool, self._keys, "the shared log's snapshot", context) as plain:
                    while part := plain.read(BLOCK_BYTES):
                        write(part)
            except StorageError as error:
                raise SharedLogError(str(error)) from error
        self._keys.follow(header)
        if not self._verified:
            self._verify_batches(position.index)
            self._verified = True
        return position

    def _verify_batches(self, after: int) -> None:
        """Refuse a missing key at startup, before this member writes anything. Later, a failed read is only retried."""
        view = self.read(after)
        end = view.last
        while view.batches and view.trimmed <= after < view.batches[-1].last < end:
            after = view.batches[-1].last
            view = self.read(after)


class _PendingView:
    def __init__(self, inner: PendingCall, unseal: Callable[[View], View]) -> None:
        self._inner = inner
        self._unseal = unseal

    def fileno(self) -> int:
        return self._inner.fileno()

    def view(self) -> View | None:
        view = self._inner.view()
        return None if view is None else self._unseal(view)
