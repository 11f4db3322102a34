"""The contents of an archive's files: MAGIC, a body, and a SHA-256 of the file's name and both.

An encrypted file wraps all three in an encrypted stream that is bound to its name. A snapshot's body is in the format of
state/dump.py. A changes file has the fingerprint of the preceding entry, and then its entries. All functions block.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from hashlib import sha256
from typing import BinaryIO, Final

from trimaran.hooks.storage import StorageError
from trimaran_backup.destination import Destination, Upload
from trimaran_backup.errors import ArchiveError
from trimaran_backup.names import HEAD, ArchiveFile, FileKind
from trimaran_encrypted import Keyring
from trimaran_encrypted.cipher import Key
from trimaran_encrypted.files import StreamEncoder, open_stream

MAGIC: Final = b"trimaran archive 1\n"
LINK_BYTES: Final = 4
_DIGEST_BYTES: Final = 32
_READ_BYTES: Final = 1024 * 1024
_HEAD_BYTES_MAX: Final = 1024


class FileWriter:
    """`key` must be the one that `file` names. Always close it: without `commit`, no file is left.

    `close` may be called while another thread is in a method, and waits for it.
    """

    def __init__(self, folder: Destination, file: ArchiveFile, key: Key | None) -> None:
        name = str(file).encode()
        self._digest = sha256(name)
        self._encoder = None if key is None else StreamEncoder(key, name)
        self._create = partial(folder.create, HEAD if file.kind is FileKind.HEAD else str(file))
        self._upload: Upload | None = None
        self._lock = threading.Lock()
        self._is_closed = False

    def write(self, data: bytes) -> None:
        with self._lock:
            self._write(data)

    def _write(self, data: bytes) -> Upload:
        if self._is_closed:
            raise ArchiveError("the upload was cancelled")
        if self._upload is None:
            self._upload = self._create()
            self._write(MAGIC)
        self._digest.update(data)
        self._upload.write(data if self._encoder is None else self._encoder.update(data))
        return self._upload

    def commit(self) -> None:
        """After at least one `write`."""
        with self._lock:
            upload = self._write(self._digest.digest())
            if self._encoder is not None:
                upload.write(self._encoder.finish())
            upload.commit()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._upload is not None:
                self._upload.close()


def write_file(folder: Destination, file: ArchiveFile, body: bytes, key: Key | None) -> None:
    with closing(FileWriter(folder, file, key)) as writer:
        writer.write(body)
        writer.commit()


def write_head(folder: Destination, head: ArchiveFile) -> None:
    write_file(folder, head, str(head).encode(), None)


def read_head(folder: Destination) -> ArchiveFile | None:
    """None if it is damaged."""
    with folder.open(HEAD) as stored:
        data = stored.read(_HEAD_BYTES_MAX)
    name = data[len(MAGIC) : -_DIGEST_BYTES]
    is_intact = data == MAGIC + name + sha256(name + MAGIC + name).digest()
    return ArchiveFile.parse(name.decode("ascii", "replace")) if is_intact else None


@contextmanager
def open_file(folder: Destination, file: ArchiveFile, keys: Keyring | None) -> Iterator[tuple[BinaryIO, int]]:
    """Verify the file. Yields it at the start of its body, and the body's size."""
    path, name = f"{folder}{file}", str(file).encode()
    if file.key_id and keys is None:
        raise ArchiveError(f"{path} is encrypted: pass the key file with key {file.key_id} as --encryption-key-file")
    if keys is not None and not file.key_id:  # anyone could have written it
        raise ArchiveError(f"{path} is not encrypted: if you expect that, omit --encryption-key-file")
    with folder.open(str(file)) as stored:
        try:
            plain = stored if keys is None else open_stream(stored, keys, path, name)
            size = _verified_size(plain, name, path)
        except StorageError as error:
            raise ArchiveError(str(error)) from error
        except OSError as error:
            raise ArchiveError(f"cannot read {path}: {error}") from error
        yield plain, size


def _verified_size(plain: BinaryIO, name: bytes, path: str) -> int:
    size = left = plain.seek(0, os.SEEK_END) - _DIGEST_BYTES
    plain.seek(0)
    digest = sha256(name)
    while left > 0 and (data := plain.read(min(left, _READ_BYTES))):
        digest.update(data)
        left -= len(data)
    if plain.read() != digest.digest():
        raise ArchiveError(
            f"{path} is damaged or was renamed: use another copy. Or move it away, and `trimaran backup status` shows "
            "what the other files can restore"
        )
    plain.seek(0)
    if plain.read(len(MAGIC)) != MAGIC:
        raise ArchiveError(f"{path} has an unknown format: restore it with the release that wrote it")
    return size - len(MAGIC)
