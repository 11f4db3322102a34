"""Revision records: one change of one key, as stored.

Owns the record's fields and its position (main, sub) in the order of all changes. Knows nothing of storage.
Source: etcd server/storage/mvcc/revision.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final

_KEY: Final = Struct(">QcQ")


class Revision:
    """One change; treat it as immutable. `main` is the transaction's revision, `sub` the position in it, from 0.

    `wire` is the record's KeyValue message as bytes. That of a tombstone has only the key, and `create_revision`,
    `version` and `lease` are 0. The other fields repeat parts of `wire`, for backends that show them as columns. `lease`
    has 64 bits with a sign; the other numbers are not negative.
    """

    __slots__ = ("create_revision", "key", "lease", "main", "sub", "tombstone", "version", "wire")

    # A plain class, because each Put creates one: compiled, a NamedTuple takes 1.5 us, and this 0.2 us.
    def __init__(
        self,
        main: int,
        sub: int,
        key: bytes,
        create_revision: int,
        version: int,
        lease: int,
        tombstone: bool,
        wire: bytes,
    ) -> None:
        self.main = main
        self.sub = sub
        self.key = key
        self.create_revision = create_revision
        self.version = version
        self.lease = lease
        self.tombstone = tombstone
        self.wire = wire

    @property
    def position(self) -> tuple[int, int]:
        return self.main, self.sub

    def fields(self) -> tuple[int, int, bytes, int, int, int, bool, bytes]:
        """The arguments of the constructor, in order."""
        return (
            self.main, self.sub, self.key, self.create_revision, self.version, self.lease, self.tombstone, self.wire
        )  # fmt: skip

    def __eq__(self, other: object) -> bool:
        return self.fields() == other.fields() if isinstance(other, Revision) else NotImplemented

    __hash__ = None  # type: ignore[assignment]

    def __reduce__(self) -> tuple[type[Revision], tuple[object, ...]]:
        """Without this, `pickle` and `copy` would call the compiled class's constructor with no arguments."""
        return Revision, self.fields()

    def __repr__(self) -> str:
        return f"Revision{self.fields()!r}"


def in_parts(records: Iterable[Revision], records_max: int, bytes_max: int) -> Iterator[list[Revision]]:
    """Split records into lists, none of them empty. A list ends with the record that reaches either limit."""
    part: list[Revision] = []
    size = 0
    for record in records:
        part.append(record)
        size += len(record.wire)
        if len(part) == records_max or size >= bytes_max:
            yield part
            part, size = [], 0
    if part:
        yield part


def revision_key(main: int, sub: int, tombstone: bool) -> bytes:
    """The record's key in etcd's layout: 17 bytes that sort by (main, sub), and a `t` at the end for a tombstone."""
    return _KEY.pack(main, b"_", sub) + (b"t" if tombstone else b"")
