"""A trimaran or etcd snapshot file: its type (known from the first bytes), the hash at its end, and its contents.

Owns the file. The formats are in trimaran.state.dump, and for etcd in trimaran_snapshot.bolt and etcd_database. Only
reads.
Source: etcd etcdutl/snapshot/v3_snapshot.go (behaviour), and `etcdctl snapshot status` of 3.4 for what it counts.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO, NamedTuple

from trimaran import crc32c
from trimaran.api.snapshot import ALIGNMENT_BYTES, HASH_BYTES
from trimaran.hooks.storage import StorageError
from trimaran.mvcc.revision import Revision, revision_key
from trimaran.state import cluster_version, meta
from trimaran.state.dump import MAGIC, DumpError, read_dump, read_parts
from trimaran.state.version import VERSIONS
from trimaran_cipher import files
from trimaran_cipher.keyring import Keyring
from trimaran_snapshot import etcd_database
from trimaran_snapshot.bolt import BoltError, BoltFile, ReadAt, whole_bytes
from trimaran_support.locations import expand_once

_READ_BYTES = 1 << 20

#: First bytes of files that are often mistaken for snapshots, what these files are, and what to do.
_COMPRESSED = {
    b"\x1f\x8b": ("gzip", "gzip -dc"),
    b"\x28\xb5\x2f\xfd": ("zstd", "zstd -dc"),
    b"\xfd7zXZ\x00": ("xz", "xz -dc"),
    b"BZh": ("bzip2", "bzip2 -dc"),
    b"\x04\x22\x4d\x18": ("lz4", "lz4 -dc"),
    b"PK\x03\x04": ("zip", "unzip -p"),
}
_TEXTS = {
    b"<": "an HTML or XML page, probably from a failed download: download the snapshot again",
    b"{": "JSON, probably an HTTP API response: save a snapshot with `trimaran snapshot save`",
}
_SQLITE = b"SQLite format 3\x00"
_TAR, _TAR_OFFSET = b"ustar", 257
_HEAD_BYTES = 512

Pairs = dict[str, list[tuple[bytes, bytes]]]


class RestoreError(Exception):
    """The snapshot cannot be read, or the directory cannot be restored into. The message says what to do."""


class SnapshotStatus(NamedTuple):
    """`hash` is a CRC-32C over the whole snapshot. `total_keys` counts all pairs and records, including old ones.

    For an etcd snapshot, all four values are those of `etcdctl snapshot status` 3.4; later versions count only existing
    keys.
    """

    hash: int
    revision: int
    total_keys: int
    total_bytes: int


def keyring_of(key_file: str | Path | None) -> Keyring | None:
    """Raises StorageError."""
    return None if key_file is None else Keyring(Path(expand_once(key_file)))


def open_snapshot(path: Path, keys: files.Decrypter | None = None) -> BinaryIO:
    """With `keys`, the file must be encrypted, and is decrypted as it is read. Raises OSError, StorageError."""
    file = path.open("rb")
    try:
        return file if keys is None else files.open_stream(file, keys, str(path))
    except BaseException:
        file.close()
        raise


def _size(file: BinaryIO) -> int:
    """Also rewinds the file."""
    size = file.seek(0, os.SEEK_END)
    file.seek(0)
    return size


def snapshot_status(path: str | Path, keys: files.Decrypter | None = None) -> SnapshotStatus:
    """Read a whole snapshot, verify its checksums, and describe it. It blocks meanwhile.

    >>> _ = store.put("greeting", b"hello"), trimaran.recipes.save_snapshot_blocking(store, "backup.db")
    >>> trimaran.recipes.snapshot_status("backup.db").revision
    2

    `keys` decrypt an encrypted snapshot. Raises RestoreError if the file is damaged, or is not a
    snapshot.
    """
    path = Path(expand_once(path))
    try:
        check_kind(path, keys)
        with open_snapshot(path, keys) as file:
            if _size(file) % ALIGNMENT_BYTES == HASH_BYTES:
                verify_hash(path, keys)
            return _own_status(file) if is_own(file) else _etcd_status(_open_database(file))
    except StorageError as error:
        raise RestoreError(str(error)) from error
    except (OSError, DumpError, BoltError, ValueError) as error:
        raise RestoreError(f"{path} is not a readable snapshot: {error}") from error


def snapshot_version(path: Path, keys: files.Decrypter | None = None) -> str:
    """The storage version of a snapshot that `snapshot_status` has accepted; empty for etcd before 3.6."""
    with open_snapshot(path, keys) as file:
        if is_own(file):
            stored = dict(read_parts(file)[0].get(meta.BUCKET, [])).get(cluster_version.VERSION_KEY)
            return str(VERSIONS[0] if stored is None else cluster_version.decode_version(stored))
        database = _open_database(file)
        pairs = dict(database.pairs(b"meta")) if b"meta" in database.buckets else {}
        return pairs.get(b"storageVersion", b"").decode("ascii", "replace")


def _own_status(file: BinaryIO) -> SnapshotStatus:
    hashed: int = 0
    total_keys, revision, bucket_hashed = 0, 1, ""
    for item in read_dump(file):
        if isinstance(item, Revision):
            bucket, key, value = "key", revision_key(item.main, item.sub, item.tombstone), item.wire
            revision = item.main
        else:
            bucket, key, value = item
        if bucket != bucket_hashed:
            bucket_hashed = bucket
            hashed = crc32c.extend(hashed, bucket.encode())
        hashed = crc32c.extend(hashed, key + value)
        total_keys += 1
    return SnapshotStatus(hashed, revision, total_keys, _size(file))


def _etcd_status(database: BoltFile) -> SnapshotStatus:
    hashed: int = 0
    total_keys, last = 0, b""
    for bucket in database.buckets:
        hashed = crc32c.extend(hashed, bucket)
        for key, value in database.pairs(bucket):
            hashed = crc32c.extend(hashed, key + value)
            total_keys += 1
            if bucket == etcd_database.KEY_BUCKET:
                last = key
    revision = etcd_database.revision_of(last)[0] if last else 0
    return SnapshotStatus(hashed, revision, total_keys, database.total_bytes)


def read_snapshot(file: BinaryIO) -> tuple[Pairs, Iterator[Revision]]:
    """Buckets, read now, and records, read during iteration. Both may raise DumpError, BoltError, OSError."""
    return read_parts(file) if is_own(file) else etcd_database.read_parts(_open_database(file))


def is_own(file: BinaryIO) -> bool:
    """Whether it is one of trimaran's, by its first bytes. All other files go to the reader of etcd snapshots."""
    file.seek(0)
    own = file.read(len(MAGIC)) == MAGIC
    file.seek(0)
    return own


def check_kind(path: Path, keys: files.Decrypter | None = None) -> None:
    """Raises RestoreError for a file that is not a snapshot, naming its type if known, or is incomplete; OSError."""
    with open_snapshot(path, keys) as file:
        size = _size(file)
        if size == 0:
            raise RestoreError(f"{path} is empty (0 bytes): use another copy, and check whether the disk was full")
        head = file.read(_HEAD_BYTES)
        if head.startswith(files.MAGIC):
            raise RestoreError(f"{path} is encrypted: pass its key file with --encryption-key-file")
        mistaken = other_kind(head)
        if mistaken is not None:
            raise RestoreError(f"{path} is not a snapshot but {mistaken}")
        if is_own(file):
            return
        try:
            whole = whole_bytes(_reading(file))
        except BoltError as error:
            raise RestoreError(
                f"{path} is not a trimaran or etcd snapshot: {error}; use a file written by `snapshot save`, "
                "which is a bbolt database followed by its SHA-256"
            ) from error
    if size < whole:
        raise RestoreError(f"{path} is truncated: it has {size} of {whole} bytes; use another copy")


def other_kind(head: bytes) -> str | None:
    """What a file with these first bytes is, and what to do about it; None if it may be a snapshot."""
    for magic, (name, command) in _COMPRESSED.items():
        if head.startswith(magic):
            return f"compressed with {name}: unpack it first (`{command} FILE > snapshot.db`)"
    if head.startswith(_SQLITE):
        return "an SQLite database, such as a member's state.db: save a snapshot with `trimaran snapshot save`"
    if head.startswith(_TAR, _TAR_OFFSET):
        return "a tar archive: unpack it first (`tar -xf FILE`)"
    return _TEXTS.get(head.removeprefix(b"\xef\xbb\xbf").lstrip()[:1])


def _reading(file: BinaryIO) -> ReadAt:
    def read_at(offset: int, size: int) -> bytes:
        file.seek(offset)
        return file.read(size)

    return read_at


def _open_database(file: BinaryIO) -> BoltFile:
    try:
        return BoltFile(_reading(file), _size(file))
    except BoltError as error:
        raise BoltError(f"not a trimaran or etcd snapshot: {error}") from error


def verify_hash(path: Path, keys: files.Decrypter | None = None) -> None:
    """Compare a snapshot with the SHA-256 at its end. Raises RestoreError; OSError if it cannot be read."""
    with open_snapshot(path, keys) as file:
        size = _size(file)
    left = size - HASH_BYTES
    if size % ALIGNMENT_BYTES not in (0, HASH_BYTES):
        raise RestoreError(
            f"{path} is truncated or has trailing data: it has {size} bytes, but a complete snapshot has a "
            f"multiple of {ALIGNMENT_BYTES} plus {HASH_BYTES} for the SHA-256; use another copy"
        )
    if left < 0 or left % ALIGNMENT_BYTES:
        raise RestoreError(
            f"{path} lacks the trailing SHA-256 that `snapshot save` writes: save it again, or "
            "pass --skip-hash-check if it was copied from elsewhere"
        )
    digest = sha256()
    with open_snapshot(path, keys) as file:
        while left and (chunk := file.read(min(left, _READ_BYTES))):
            digest.update(chunk)
            left -= len(chunk)
        stored = file.read()
    if stored != digest.digest():
        raise RestoreError(
            f"{path} does not match its SHA-256 ({digest.hexdigest()}, stored {stored.hex()}): use another copy"
        )
