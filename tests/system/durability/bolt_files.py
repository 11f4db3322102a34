"""Builds bbolt files in memory with our writer."""

from __future__ import annotations

from collections.abc import Iterator

from trimaran_snapshot.bolt_writer import PAGE_BYTES, BoltWriter, Piece

Buckets = dict[bytes, dict[bytes, bytes]]


def pieces(buckets: Buckets) -> Iterator[Piece]:
    writer = BoltWriter()
    for name, pairs in buckets.items():
        yield from writer.bucket(name, sorted(pairs.items()))
    yield from writer.finish()


def assembled(written: Iterator[Piece]) -> bytes:
    """Assemble the file in the only order that the writer guarantees: the pages in order, then the file's start."""
    out = bytearray(2 * PAGE_BYTES)
    *pages, metas = written
    for piece in pages:
        assert piece.place == len(out)
        assert len(piece.data) % PAGE_BYTES == 0
        out += piece.data
    assert metas.place == 0
    assert len(metas.data) == 2 * PAGE_BYTES
    out[: len(metas.data)] = metas.data
    return bytes(out)
