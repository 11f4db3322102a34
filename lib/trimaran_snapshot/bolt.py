"""Reads bbolt files: etcd keeps its state in one, and its snapshots are copies of it.

Pure: a callback reads bytes at an offset. Knows pages, not the meaning of buckets. It never writes (bolt_writer.py
does), and ignores the list of free pages. Layout: pages of equal size, each with a header (id, kind, elements, number
of overflow pages). Pages 0 and 1 are metas; the valid one with the higher transaction number is used. It names the root
of a B+ tree of buckets; each bucket is a B+ tree of pairs. A small bucket is a page inside its parent's value. Numbers
are little-endian, as on every machine except s390x.
Invariants: any input is read or raises BoltError; a page is read once and its elements do not overlap, so the output is
never larger than the file. bbolt has checksums only for the metas: damaged values must be detected by the caller.
Source: bbolt page.go, meta.go, bucket.go, node.go (layout).
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple, Protocol

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
#: bbolt uses the machine's page size: 4 KiB nearly everywhere, 64 KiB on some.
_PAGE_SIZES: Final = tuple(1024 << n for n in range(11))

PAGE_HEADER = Struct("<QHHI")  # id, kind, elements, overflow pages
META = Struct(
    "<IIIIQQQQQQ"
)  # magic, version, page size, flags, root, sequence, free list, pages, transaction, checksum
SUMMED_BYTES: Final = META.size - 8
BRANCH_ELEMENT = Struct("<IIQ")  # offset of the key from this element, key bytes, page
LEAF_ELEMENT = Struct("<IIII")  # flags, offset of the key from this element, key bytes, value bytes
BUCKET_HEADER = Struct("<QQ")  # root page, sequence
BRANCH_KIND, LEAF_KIND = 1, 2
IS_BUCKET: Final = 1

_FNV_OFFSET: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3


class BoltError(Exception):
    """Not a complete bbolt file, or pairs that bbolt cannot store. The text names the place and the value found."""


class ReadAt(Protocol):
    def __call__(self, offset: int, size: int, /) -> bytes:
        """Read `size` bytes; fewer only at the end of the file."""
        ...


class _Meta(NamedTuple):
    page_bytes: int
    root: int
    pages: int
    transaction: int

    @property
    def total_bytes(self) -> int:
        return self.pages * self.page_bytes


class BoltFile:
    """A bbolt file of `size` bytes, at its last transaction. All methods raise BoltError, and so does the constructor.

    Attributes:
        total_bytes: size according to the last transaction; the file may be longer.
    """

    def __init__(self, read: ReadAt, size: int) -> None:
        self._read = read
        self._meta = _newest_meta(read)
        self.total_bytes = self._meta.total_bytes
        if self.total_bytes > size:
            raise BoltError(f"the file is truncated: it has {size} of {self.total_bytes} bytes")
        self._roots = dict(self._read_buckets())

    @property
    def buckets(self) -> tuple[bytes, ...]:
        """The names of all buckets, ascending."""
        return tuple(self._roots)

    def pairs(self, bucket: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The pairs of a bucket by strictly ascending key, read page by page; none for an unknown bucket."""
        root = self._roots.get(bucket)
        if root is None:
            return
        for key, value, is_bucket in self._elements(*root):
            if is_bucket:
                raise BoltError(f"bucket {bucket!r} contains a bucket {key!r}; nested buckets are not supported")
            yield key, value

    def _read_buckets(self) -> Iterator[tuple[bytes, tuple[int, bytes]]]:
        for key, value, is_bucket in self._elements(self._meta.root, b""):
            if not is_bucket:
                raise BoltError(f"{key!r} is in the list of buckets, but is not a bucket")
            if len(value) < BUCKET_HEADER.size:
                raise BoltError(f"bucket {key!r} has a header of {len(value)} bytes, shorter than {BUCKET_HEADER.size}")
            yield key, (BUCKET_HEADER.unpack_from(value)[0], value[BUCKET_HEADER.size :])

    def _elements(self, root: int, inline: bytes) -> Iterator[tuple[bytes, bytes, bool]]:
        """The elements below page `root`, or those of the page `inline` if `root` is 0."""
        last: bytes | None = None
        for page, data in self._leaves(root) if root else [(0, inline)]:
            for element in _leaf_elements(page, data):
                if last is not None and element[0] <= last:
                    raise BoltError(f"page {page}: key {element[0]!r} follows key {last!r}")
                last = element[0]
                yield element

    def _leaves(self, root: int) -> Iterator[tuple[int, bytes]]:
        seen = bytearray(self._meta.pages)
        ahead = [root]
        while ahead:
            page = ahead.pop()
            data = self._page(page, seen)
            kind = PAGE_HEADER.unpack_from(data)[1]
            if kind == BRANCH_KIND:
                ahead.extend(reversed(_children(page, data)))
            else:
                yield page, data

    def _page(self, page: int, seen: bytearray) -> bytes:
        """A page with its overflow pages, each marked in `seen`."""
        size, count = self._meta.page_bytes, self._meta.pages
        if not 2 <= page < count:
            raise BoltError(f"page {page} is referenced, but only pages 2 to {count - 1} exist")
        head = self._read(page * size, PAGE_HEADER.size)
        own, _kind, _elements, more = _unpack(PAGE_HEADER, head, 0, page)
        end = page + more + 1
        if own != page or end > count:
            raise BoltError(f"page {page} has the header of page {own} with {more} more, of {count}")
        if any(seen[page:end]):
            raise BoltError(f"page {page} is referenced twice")
        seen[page:end] = bytes([1]) * (end - page)
        data = self._read(page * size, (end - page) * size)
        if len(data) < (end - page) * size:
            raise BoltError(f"page {page} is truncated after {len(data)} bytes of {(end - page) * size}")
        return data


def whole_bytes(read: ReadAt) -> int:
    """Size according to the last transaction; a shorter file is incomplete. Raises BoltError."""
    return _newest_meta(read).total_bytes


def _newest_meta(read: ReadAt) -> _Meta:
    """The second meta is one page after the first. If the first is damaged, every possible page size is tried."""
    first = _read_meta(read, 0)
    sizes = _PAGE_SIZES if isinstance(first, str) else (first.page_bytes,)
    second = [meta for meta in (_read_meta(read, size) for size in sizes) if not isinstance(meta, str)]
    found = second if isinstance(first, str) else [first, *second]
    if not found:
        raise BoltError(f"page 0: {first}")
    return max(found, key=lambda meta: meta.transaction)


def _read_meta(read: ReadAt, offset: int) -> _Meta | str:
    """The meta in the page at `offset`, or a text about what is wrong."""
    data = read(offset + PAGE_HEADER.size, META.size)
    if len(data) < META.size:
        return f"the file ends after {offset + PAGE_HEADER.size + len(data)} bytes"
    magic, version, page_bytes, _flags, root, _sequence, _free, pages, transaction, checksum = META.unpack(data)
    if magic != MAGIC:
        return f"not a bbolt file: it begins with {magic:#010x}, not {MAGIC:#010x}"
    if version != VERSION:
        return f"a bbolt file of version {version}; only version {VERSION} is supported"
    if checksum != fnv_1a(data[:SUMMED_BYTES]):
        return "the checksum of its meta does not match"
    if page_bytes not in _PAGE_SIZES:
        return f"pages of {page_bytes} bytes"
    if offset not in (0, page_bytes):
        return f"a meta at offset {offset}, and pages of {page_bytes} bytes"
    return _Meta(page_bytes, root, pages, transaction)


def fnv_1a(data: bytes) -> int:
    hashed = _FNV_OFFSET
    for byte in data:
        hashed = (hashed ^ byte) * _FNV_PRIME & 0xFFFF_FFFF_FFFF_FFFF
    return hashed


def _children(page: int, data: bytes) -> list[int]:
    count = PAGE_HEADER.unpack_from(data)[2]
    if not count:
        raise BoltError(f"page {page} is a branch without children")
    return [_unpack(BRANCH_ELEMENT, data, PAGE_HEADER.size + n * BRANCH_ELEMENT.size, page)[2] for n in range(count)]


def _leaf_elements(page: int, data: bytes) -> Iterator[tuple[bytes, bytes, bool]]:
    _, kind, count, _ = _unpack(PAGE_HEADER, data, 0, page)
    if kind != LEAF_KIND:
        raise BoltError(f"page {page} is of kind {kind:#x}, instead of a leaf with pairs")
    free = PAGE_HEADER.size + count * LEAF_ELEMENT.size
    for n in range(count):
        at = PAGE_HEADER.size + n * LEAF_ELEMENT.size
        flags, place, key_bytes, value_bytes = _unpack(LEAF_ELEMENT, data, at, page)
        start, middle = at + place, at + place + key_bytes
        end = middle + value_bytes
        if start < free or end > len(data) or flags > IS_BUCKET:
            raise BoltError(f"page {page}: element {n} has flags {flags:#x} and spans {start} to {end} of {len(data)}")
        free = end
        yield data[start:middle], data[middle:end], flags == IS_BUCKET


def _unpack(layout: Struct, data: bytes, at: int, page: int) -> tuple[int, ...]:
    try:
        return layout.unpack_from(data, at)
    except struct.error:
        raise BoltError(
            f"page {page} ends after {len(data)} bytes, but has an element of {layout.size} at {at}"
        ) from None
