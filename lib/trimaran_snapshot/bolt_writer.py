"""Writes a complete bbolt file from sorted pairs, in one pass and with bounded memory.

Pure: returns pages and their offsets; the caller writes them. Knows pages, not the meaning of buckets. The tree is
built from the leaves up. A full leaf or branch is returned immediately, after the children that it references. So only
one unfinished page per level is in memory. bbolt's metas are at the beginning of the file, but they name the root,
which is only known at the end. So they are returned last, and the output must be a file. A snapshot needs a file
anyway, because its size is announced before the first byte is sent. The alternative, to measure first and then write,
would read the store twice and keep its transaction open for twice as long.
Invariants: keys of a bucket strictly ascend; every page is in the tree, or is a meta or the (empty) list of free pages;
a branch has at least two children; a bucket is stored inside its parent's value exactly if bbolt would do so. Both
metas name the same root, as in bbolt's own snapshots.
Source: bbolt page.go, meta.go, bucket.go, node.go, freelist.go (layout), tx_check.go (what must hold).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from trimaran_snapshot.bolt import (
    BRANCH_ELEMENT,
    BRANCH_KIND,
    BUCKET_HEADER,
    IS_BUCKET,
    LEAF_ELEMENT,
    LEAF_KIND,
    MAGIC,
    META,
    PAGE_HEADER,
    SUMMED_BYTES,
    VERSION,
    BoltError,
    fnv_1a,
)

#: bbolt's page size nearly everywhere. It reads files with the page size that their metas name.
PAGE_BYTES: Final = 4096
#: bbolt's MaxKeySize.
KEY_BYTES_MAX: Final = 32768
_META_KIND, _FREE_KIND = 0x04, 0x10
#: A bucket of at most this size is stored inside its parent's value.
_INLINE_BYTES = PAGE_BYTES // 4
#: Several elements share a leaf of at most this size.
_LEAF_BYTES_MAX: Final = 8 * PAGE_BYTES
_METAS = 2
#: The second meta has the previous transaction number, so bbolt's next write replaces it.
_TRANSACTION = 2


class Piece(NamedTuple):
    """Bytes of the file and their offset. Pieces are consecutive, except the last one, which has the metas."""

    place: int
    data: bytes


class BoltWriter:
    """Call `bucket` for each bucket, then `finish`; consume each iterator completely. Raises BoltError for invalid
    pairs.
    """

    def __init__(self) -> None:
        self._pages = _METAS
        self._buckets: dict[bytes, bytes] = {}

    def bucket(self, name: bytes, pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[Piece]:
        """Write a bucket of these pairs, whose keys strictly ascend. Buckets may come in any order, each name once."""
        if not name or name in self._buckets:
            raise BoltError(f"the bucket name {name!r} is empty or used twice")
        tree = _Tree(self)
        yield from tree.load(map(_plain, pairs))
        inline = tree.inline()
        if inline is not None:
            self._buckets[name] = BUCKET_HEADER.pack(0, 0) + inline
        else:
            yield from tree.close()
            self._buckets[name] = BUCKET_HEADER.pack(tree.root, 0)

    def finish(self) -> Iterator[Piece]:
        """Write the tree of buckets, the list of free pages, and the metas."""
        tree = _Tree(self)
        yield from tree.load((name, value, IS_BUCKET) for name, value in sorted(self._buckets.items()))
        yield from tree.close()
        free, piece = self.page(_FREE_KIND, 0, b"")
        yield piece
        yield Piece(0, self._meta(0, tree.root, free) + self._meta(1, tree.root, free))

    def page(self, kind: int, elements: int, body: bytes) -> tuple[int, Piece]:
        """Make the next page, with the overflow pages that `body` needs. Also returns its number."""
        number = self._pages
        count = -(-(PAGE_HEADER.size + len(body)) // PAGE_BYTES)
        self._pages += count
        head = PAGE_HEADER.pack(number, kind, elements, count - 1)
        return number, Piece(number * PAGE_BYTES, (head + body).ljust(count * PAGE_BYTES, b"\0"))

    def _meta(self, number: int, root: int, free: int) -> bytes:
        fields = (MAGIC, VERSION, PAGE_BYTES, 0, root, 0, free, self._pages, _TRANSACTION - number)
        summed = META.pack(*fields, 0)[:SUMMED_BYTES]
        head = PAGE_HEADER.pack(number, _META_KIND, 0, 0)
        return (head + summed + fnv_1a(summed).to_bytes(8, "little")).ljust(PAGE_BYTES, b"\0")


class _Tree:
    """The pages of one bucket, leaves first. `root` is known after `close`."""

    def __init__(self, writer: BoltWriter) -> None:
        self._writer = writer
        self._leaf: list[tuple[bytes, bytes, int]] = []
        self._leaf_bytes = PAGE_HEADER.size
        self._branches: list[_Branch] = []
        self.root = 0

    def load(self, elements: Iterable[tuple[bytes, bytes, int]]) -> Iterator[Piece]:
        last = b""
        for element in elements:
            key = element[0]
            if not last < key or len(key) > KEY_BYTES_MAX:
                raise BoltError(
                    f"key {key[:64]!r} of {len(key)} bytes follows {last[:64]!r}: keys ascend, of 1 to {KEY_BYTES_MAX} bytes"
                )
            last = key
            size = LEAF_ELEMENT.size + len(key) + len(element[1])
            if self._leaf and self._leaf_bytes + size > self._leaf_bytes_max():
                yield from self._end_leaf()
            self._leaf.append(element)
            self._leaf_bytes += size

    def _leaf_bytes_max(self) -> int:
        """The size up to which the leaf takes another element.

        If ending it would leave much of its last page empty, as with values just over half a page, it gets overflow pages.
        """
        unused = -self._leaf_bytes % PAGE_BYTES
        return _LEAF_BYTES_MAX if unused > self._leaf_bytes // 8 else self._leaf_bytes + unused

    def inline(self) -> bytes | None:
        """The whole bucket as one small page without a number; None if it is too large, or partly written already."""
        if self._branches or self._leaf_bytes > _INLINE_BYTES:
            return None
        return PAGE_HEADER.pack(0, LEAF_KIND, len(self._leaf), 0) + _leaf_body(self._leaf)

    def close(self) -> Iterator[Piece]:
        """Write the remaining pages, up to the root."""
        if self._leaf or not self._branches:
            yield from self._end_leaf()
        height = 0
        while True:
            branch = self._branches[height]
            if branch.flushed or len(branch.children) > 1:
                yield from self._end_branch(height, len(branch.children))
            else:
                self.root = branch.children[0][1]
                return
            height += 1

    def _end_leaf(self) -> Iterator[Piece]:
        first = self._leaf[0][0] if self._leaf else b""
        number, piece = self._writer.page(LEAF_KIND, len(self._leaf), _leaf_body(self._leaf))
        self._leaf, self._leaf_bytes = [], PAGE_HEADER.size
        yield piece
        yield from self._add(0, first, number)

    def _add(self, height: int, first: bytes, number: int) -> Iterator[Piece]:
        """Add a child to the branch at a height.

        A full branch leaves two children to the next one, which needs that many.
        """
        if height == len(self._branches):
            self._branches.append(_Branch())
        branch = self._branches[height]
        branch.children.append((first, number))
        branch.size += BRANCH_ELEMENT.size + len(first)
        if branch.size > PAGE_BYTES and len(branch.children) >= 4:
            yield from self._end_branch(height, len(branch.children) - 2)

    def _end_branch(self, height: int, count: int) -> Iterator[Piece]:
        branch = self._branches[height]
        children, branch.children = branch.children[:count], branch.children[count:]
        branch.size = PAGE_HEADER.size + sum(BRANCH_ELEMENT.size + len(first) for first, _ in branch.children)
        branch.flushed = True
        number, piece = self._writer.page(BRANCH_KIND, count, _branch_body(children))
        yield piece
        yield from self._add(height + 1, children[0][0], number)


class _Branch:
    __slots__ = ("children", "flushed", "size")

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []
        self.size = PAGE_HEADER.size
        self.flushed = False


def _plain(pair: tuple[bytes, bytes]) -> tuple[bytes, bytes, int]:
    """An element without flags. For `map`: compiled, a generator expression would read all pairs into a list."""
    return pair[0], pair[1], 0


def _leaf_body(elements: list[tuple[bytes, bytes, int]]) -> bytes:
    place = LEAF_ELEMENT.size * len(elements)
    heads: list[bytes] = []
    data: list[bytes] = []
    for key, value, flags in elements:
        heads.append(LEAF_ELEMENT.pack(flags, place, len(key), len(value)))
        data += (key, value)
        place += len(key) + len(value) - LEAF_ELEMENT.size
    return b"".join(heads + data)


def _branch_body(children: list[tuple[bytes, int]]) -> bytes:
    place = BRANCH_ELEMENT.size * len(children)
    heads: list[bytes] = []
    for first, number in children:
        heads.append(BRANCH_ELEMENT.pack(place, len(first), number))
        place += len(first) - BRANCH_ELEMENT.size
    return b"".join([*heads, *(first for first, _ in children)])
