"""The contents of an archive's files: MAGIC, a body, and a SHA-256 of the file's name and both.

An encrypted file wraps all three in an encrypted stream that is bound to its name. A snapshot's body is in the format of
state/dump.py. A changes file has the fingerprint of the preceding entry, and then its entries. All functions block.
"""

from __future__ import annotations

import io
import os
import shutil
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from hashlib import sha256
from itertools import islice
from tempfile import TemporaryFile
from typing import Any, BinaryIO, Final

from trimaran.hooks.storage import StorageError
from trimaran_backup.destination import Destination, Download, Upload
from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_backup.names import HEAD, ArchiveFile, FileKind
from trimaran_backup.rereading import RereadDownload
from trimaran_cipher.cipher import Key
from trimaran_cipher.files import StreamEncoder, open_stream
from trimaran_cipher.keyring import Keyring

MAGIC: Final = b"trimaran archive 1\n"
LINK_BYTES: Final = 4
_DIGEST_BYTES: Final = 32
_READ_BYTES: Final = 1024 * 1024
_NOTE_READS_MAX: Final = 64


class FileWriter:
    """`key` must be the one that `file` names. Always close it: without `commit`, no file is left.

    `close` may be called while another thread is in a method, and waits for it.
    """

    def __init__(self, folder: Destination, file: ArchiveFile, key: Key | None) -> None:
        name = str(file).encode()
        self._digest = sha256(name)
        self._stored_digest = sha256()
        self._encoder = None if key is None else StreamEncoder(key, name)
        self._create = partial(folder.create, str(file))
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
        self._store(self._upload, data if self._encoder is None else self._encoder.update(data))
        return self._upload

    def _store(self, upload: Upload, data: bytes) -> None:
        self._stored_digest.update(data)
        upload.write(data)

    def commit(self) -> str:
        """After at least one `write`. Returns what `stored_digest` gives for the intact file."""
        with self._lock:
            upload = self._write(self._digest.digest())
            if self._encoder is not None:
                self._store(upload, self._encoder.finish())
            upload.commit()
            return self._stored_digest.hexdigest()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            if self._upload is not None:
                self._upload.close()


def write_file(folder: Destination, file: ArchiveFile, body: bytes, key: Key | None) -> None:
    with closing(FileWriter(folder, file, key)) as writer:
        writer.write(body)
        writer.commit()


def _note(body: bytes) -> bytes:
    return MAGIC + body + sha256(body + MAGIC + body).digest()


def write_note(folder: Destination, name: str, body: bytes) -> None:
    """A note is a small file that is replaced, and never encrypted. In its checksum, the body stands for the name."""
    with closing(folder.create(name)) as upload:
        upload.write(_note(body))
        upload.commit()


def read_note(folder: Destination, name: str) -> bytes:
    """Empty if it is missing or damaged."""
    try:
        with _opened(folder, name) as stored:
            data = b"".join(islice(iter(partial(stored.read, _READ_BYTES), b""), _NOTE_READS_MAX))
    except UnusableError:
        return b""
    body = data[len(MAGIC) : -_DIGEST_BYTES]
    return body if data == _note(body) else b""


def write_head(folder: Destination, head: ArchiveFile) -> None:
    write_note(folder, HEAD, str(head).encode())


def read_head(folder: Destination) -> ArchiveFile | None:
    """None if it is missing or damaged."""
    return ArchiveFile.parse(read_note(folder, HEAD).decode("ascii", "replace"))


def stored_digest(folder: Destination, file: ArchiveFile) -> str:
    """Needs neither a key nor local disk space."""
    digest = sha256()
    with _opened(folder, str(file)) as stored:
        while data := stored.read(_READ_BYTES):
            digest.update(data)
    return digest.hexdigest()


def damaged(path: str) -> UnusableError:
    return UnusableError(
        f"{path} is damaged or was renamed: replace it with another copy. Or move it away, and a running cluster adds a "
        "full snapshot if it needs one"
    )


def has_key(keys: Keyring | None, file: ArchiveFile) -> bool:
    return keys is not None and file.key_id in keys.file_status()[0]


class _RawFile(io.RawIOBase):
    def __init__(self, download: Download) -> None:
        self._download = download

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._download.read(min(len(buffer), _READ_BYTES))
        buffer[: len(data)] = data
        return len(data)

    def seekable(self) -> bool:
        return self._download.seekable()

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        return self._download.seek(offset, whence)


@contextmanager
def _opened(folder: Destination, name: str, *, rereads: bool = False) -> Iterator[BinaryIO]:
    download = RereadDownload(folder, name) if rereads else folder.open(name)
    with closing(download), io.BufferedReader(_RawFile(download), _READ_BYTES) as file:
        yield file


def _seekable(stored: BinaryIO, stack: ExitStack, kind: FileKind) -> BinaryIO:
    """Most files are small, and each call of the destination costs more than a copy."""
    first = stored.read(_READ_BYTES)
    if len(first) < _READ_BYTES:
        return io.BytesIO(first)
    if stored.seekable():
        return stored
    # Members read changes too, and need no temporary directory. Those are decoded in memory anyway.
    if kind is FileKind.CHANGES:
        return _copied(first, stored, io.BytesIO())
    try:
        with ExitStack() as undo:  # closing a file on a full disk raises too
            copy = _copied(first, stored, undo.enter_context(TemporaryFile()))
            stack.push(undo.pop_all())
    except OSError as error:
        raise OSError(f"{error}; set TMPDIR to a writable directory with space for the snapshot") from error
    return copy


def _copied(first: bytes, rest: BinaryIO, copy: BinaryIO) -> BinaryIO:
    copy.write(first)
    shutil.copyfileobj(rest, copy)
    copy.flush()
    return copy


@contextmanager
def open_file(
    folder: Destination, file: ArchiveFile, keys: Keyring | None, *, rereads: bool = False
) -> Iterator[tuple[BinaryIO, int]]:
    """Verify the file. Yields it at the start of its body, and the body's size. Raises UnusableError, ArchiveError.

    With `rereads`, it needs no temporary file, but may download the file three times. Use it only to verify.
    """
    path, name = f"{folder}{file}", str(file).encode()
    if file.key_id and keys is None:
        raise ArchiveError(f"{path} is encrypted: pass the key file with key {file.key_id} as --encryption-key-file")
    if keys is not None and not file.key_id:  # anyone could have written it
        raise ArchiveError(f"{path} is not encrypted: if you expect that, omit --encryption-key-file")
    if file.key_id and not has_key(keys, file):
        raise UnusableError(f"files in {folder} are encrypted with key {file.key_id}, which is not in the key file")
    with ExitStack() as stack:
        try:
            stored = _seekable(stack.enter_context(_opened(folder, str(file), rereads=rereads)), stack, file.kind)
            plain = stored if keys is None else open_stream(stored, keys, path, name)
            size = _verified_size(plain, name, path)
        except StorageError as error:
            raise damaged(path) from error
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
        raise damaged(path)
    plain.seek(0)
    if plain.read(len(MAGIC)) != MAGIC:
        raise ArchiveError(f"{path} has an unknown format: restore it with the release that wrote it")
    return size - len(MAGIC)
