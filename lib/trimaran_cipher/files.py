"""Encrypted files, in blocks that are sealed separately so that any part can be read.

A stream (a snapshot file, or the snapshot in a shared log) is MAGIC, a random ID and its blocks. Each block is bound to
that ID, its number, and whether it is the last one, so reordering, splicing and truncation are detected.
A temporary file has a key of its own, which exists only in memory.
"""

from __future__ import annotations

import io
import os
from abc import abstractmethod
from struct import Struct
from typing import Any, BinaryIO, Final, cast

from trimaran.hooks.storage import StorageCorruptError, StorageForeignError
from trimaran_cipher.cipher import HEADER_BYTES, OVERHEAD_BYTES, Key, new_key
from trimaran_cipher.keyring import Keyring

MAGIC: Final = b"trimaran encrypted stream 1\n"
BLOCK_BYTES: Final = 32 * 1024
_SEALED_BLOCK_BYTES: Final = BLOCK_BYTES + OVERHEAD_BYTES
_ID_BYTES: Final = 16
_HEAD_BYTES: Final = len(MAGIC) + _ID_BYTES
#: The block's number, and whether it is the last one.
_PLACE: Final = Struct(">Q?")

Decrypter = Key | Keyring


class StreamEncoder:
    """Encrypts a stream piece by piece. Its reader must pass the same `context`."""

    def __init__(self, key: Key, context: bytes = b"F") -> None:
        stream_id = os.urandom(_ID_BYTES)
        self._key = key
        self._context = context + stream_id
        self._head = MAGIC + stream_id
        self._pending = bytearray()
        self._number = 0

    def update(self, data: bytes) -> bytes:
        self._pending += data
        return b"".join([self._block(last=False) for _ in range(len(self._pending) // BLOCK_BYTES)])

    def finish(self) -> bytes:
        """The last block, which is shorter than the others and may be empty."""
        return self._block(last=True)

    def _block(self, *, last: bool) -> bytes:
        sealed = self._key.seal(self._context + _PLACE.pack(self._number, last), bytes(self._pending[:BLOCK_BYTES]))
        del self._pending[:BLOCK_BYTES]
        self._number += 1
        return self._head + sealed if self._number == 1 else sealed


def open_stream(file: BinaryIO, keys: Decrypter, what: str, context: bytes = b"F") -> BinaryIO:
    """A seekable reader of the plaintext, which closes `file`. Opening and reading raise StorageError, naming `what`."""
    return cast(BinaryIO, _StreamReader(file, keys, what, context))


def key_header_of(stream: BinaryIO) -> bytes:
    stream.seek(_HEAD_BYTES)
    return stream.read(HEADER_BYTES)


def encrypt_temporary_file(file: BinaryIO) -> BinaryIO:
    return cast(BinaryIO, _TemporaryFile(file))


class _BlockFile(io.BufferedIOBase):
    """Reads and seeks in the plaintext, with one block in memory."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._size = self._position = 0
        self._number = -1
        self._block = bytearray()

    @abstractmethod
    def _load(self, number: int) -> bytes: ...

    def _select(self, number: int) -> bytearray:
        if number != self._number:
            self._block, self._number = bytearray(self._load(number)), number
        return self._block

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._size}[whence]
        return self._position

    def read(self, size: int | None = -1) -> bytes:
        end = self._size if size is None or size < 0 else min(self._size, self._position + size)
        parts = []
        while self._position < end:
            number, offset = divmod(self._position, BLOCK_BYTES)
            count = min(BLOCK_BYTES - offset, end - self._position)
            parts.append(self._select(number)[offset : offset + count])
            self._position += count
        return b"".join(parts)

    def close(self) -> None:
        super().close()
        self._file.close()


class _StreamReader(_BlockFile):
    def __init__(self, file: BinaryIO, keys: Decrypter, what: str, context: bytes) -> None:
        super().__init__(file)
        self._keys = keys
        self._what = what
        file.seek(0)
        head = file.read(_HEAD_BYTES)
        if not head.startswith(MAGIC):
            raise StorageForeignError(f"{what} is not encrypted: see docs/encryption.md")
        self._context = context + head[len(MAGIC) :]
        self._last, rest = divmod(file.seek(0, os.SEEK_END) - _HEAD_BYTES, _SEALED_BLOCK_BYTES)
        if self._last < 0 or rest < OVERHEAD_BYTES:
            raise StorageCorruptError(f"{what} is truncated")
        self._size = self._last * BLOCK_BYTES + len(self._select(self._last))

    def _load(self, number: int) -> bytes:
        self._file.seek(_HEAD_BYTES + number * _SEALED_BLOCK_BYTES)
        sealed = self._file.read(_SEALED_BLOCK_BYTES)
        block = self._keys.unseal(self._context + _PLACE.pack(number, number == self._last), sealed)
        if block is not None:
            return block
        if isinstance(self._keys, Keyring):
            raise self._keys.failure(self._what, sealed)
        raise StorageCorruptError(f"{self._what} failed authentication")


class _TemporaryFile(_BlockFile):
    """All stored blocks have the full size. A block that was skipped by a seek is not stored, and reads as zeros."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file)
        self._key = new_key()
        self._stored: set[int] = set()
        self._dirty = False

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        rest = memoryview(data)
        while rest:
            number, offset = divmod(self._position, BLOCK_BYTES)
            count = min(BLOCK_BYTES - offset, len(rest))
            self._select(number)[offset : offset + count] = rest[:count]
            self._dirty = True
            self._position += count
            self._size = max(self._size, self._position)
            rest = rest[count:]
        return len(data)

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Stores a block that it leaves: by the next read, the space that the writer has checked may be gone."""
        if super().seek(offset, whence) // BLOCK_BYTES != self._number and self._dirty:
            self._store()
            self._file.flush()
        return self._position

    def _store(self) -> None:
        if self._dirty:
            self._file.seek(self._number * _SEALED_BLOCK_BYTES)
            self._file.write(self._key.seal(b"T%d" % self._number, bytes(self._block)))
            self._stored.add(self._number)
            self._dirty = False

    def _load(self, number: int) -> bytes:
        self._store()
        if number not in self._stored:
            return bytes(BLOCK_BYTES)
        self._file.seek(number * _SEALED_BLOCK_BYTES)
        block = self._key.unseal(b"T%d" % number, self._file.read(_SEALED_BLOCK_BYTES))
        if block is None:
            raise OSError(f"block {number} of a temporary file failed authentication")
        return block
