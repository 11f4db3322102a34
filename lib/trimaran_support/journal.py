"""The messages of the journal service (trimaran_server.services.maintenance.journal), through which a task reads a member's log.

Requests and responses are a google.protobuf.BytesValue with the layouts below. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import IntEnum
from math import inf
from struct import Struct
from typing import Final, NamedTuple

from trimaran import crc32c
from trimaran.order import Entry, EntryKind

#: Takes a Query. Responds with a Report, and the entries after the query's point.
READ_PATH: Final = "/trimaran.Journal/Read"
#: Takes a Query. Streams SnapshotResponses, whose blobs are a Report, the state as in state/dump.py, and a SHA-256 of both.
SNAPSHOT_PATH: Final = "/trimaran.Journal/Snapshot"
#: Takes a Query. Responds with a BoolValue: whether this is the only member, with a log of its own.
IS_ALONE_PATH: Final = "/trimaran.Journal/IsAlone"
#: Takes a Query. Responds with a Witness.
WITNESS_PATH: Final = "/trimaran.Journal/Witness"

_ENTRY: Final = Struct(">QBI")  # term, kind, bytes of the payload
_QUERY: Final = Struct(">QQQIQd?d")
_REPORT: Final = Struct(">QQQIQQB")
REPORT_BYTES: Final = _REPORT.size


class Point(NamedTuple):
    """A position in a cluster's log, with the store's revision and the Unix time.

    `fingerprint` is that of the entry at `index`; 0 if unknown. The changes before `second`, by the archiving member's
    clock, are all included. `made` is the newest time of a revision, by the cluster's record; 0 if there is none.
    """

    index: int  # type: ignore[assignment]  # Raft's term for it
    revision: int
    second: int
    fingerprint: int
    made: int = 0


class Link(IntEnum):
    """How a member's log relates to a point."""

    CONTINUES = 1
    """It has all entries after the point."""
    GAP = 2
    """It no longer has them."""
    DIVERGES = 3
    """The point is from another history, for example from before a restore."""


class Query(NamedTuple):
    """A request for the log after a point.

    A read waits for `wait_s`, unless many entries have accumulated, but only for `linger_s` after a new revision.
    With `is_local` it needs no quorum: it returns what this member has applied, and the member's own point may be outdated.
    """

    after: Point
    wait_s: float = 0.0
    is_local: bool = False
    linger_s: float = inf

    def encode(self) -> bytes:
        return _QUERY.pack(*self.after, self.wait_s, self.is_local, self.linger_s)

    @staticmethod
    def decode(data: bytes) -> Query:
        """Raises struct.error."""
        *point, wait_s, is_local, linger_s = _QUERY.unpack(data)
        return Query(Point(*point), wait_s, is_local, linger_s)


class Report(NamedTuple):
    """A response's header. `reached` is the point after the entries or state that follow, or else the member's own."""

    reached: Point
    cluster_id: int
    link: Link

    def encode(self) -> bytes:
        return _REPORT.pack(*self.reached, self.cluster_id, self.link)

    @staticmethod
    def decode(data: bytes) -> Report:
        *point, cluster_id, link = _REPORT.unpack_from(data)
        return Report(Point(*point), cluster_id, Link(link))


class Witness(NamedTuple):
    """What shows that an archive is this cluster's, and how much a snapshot would add to it.

    It `knows_point` if its log or its record of times has the query's point. It `is_encrypted` if a wrapper encrypts
    the member's data.
    """

    knows_point: bool
    has_random_id: bool
    incarnations: list[int]
    state_bytes: int = 0
    is_encrypted: bool = False

    def encode(self) -> bytes:
        flags = bytes([self.knows_point, self.has_random_id, self.is_encrypted])
        numbers = (self.state_bytes, *self.incarnations)
        return flags + b"".join(each.to_bytes(8) for each in numbers)

    @staticmethod
    def decode(data: bytes) -> Witness:
        state_bytes, *incarnations = (int.from_bytes(data[at : at + 8]) for at in range(3, len(data), 8))
        return Witness(bool(data[0]), bool(data[1]), incarnations, state_bytes, bool(data[2]))


def encode_entries(entries: Iterable[Entry]) -> bytes:
    pack = _ENTRY.pack
    return b"".join([pack(entry.term, entry.kind, len(entry.data)) + entry.data for entry in entries])


def decode_entries(data: bytes, first_index: int) -> Iterator[Entry]:
    at, index = 0, first_index
    while at < len(data):
        term, kind, size = _ENTRY.unpack_from(data, at)
        at += _ENTRY.size + size
        yield Entry(term, index, EntryKind(kind), data[at - size : at])
        index += 1


def offset_after(data: bytes | bytearray, count: int) -> int:
    """Where the first `count` of the encoded entries end."""
    at = 0
    for _ in range(count):
        at += _ENTRY.size + _ENTRY.unpack_from(data, at)[2]
    return at


def fingerprint(entry: Entry) -> int:
    """Hash an entry, never to 0. A request has a random ID, so two stores' entries differ even if their requests are the same."""
    return crc32c.value(encode_entries([entry])) or 1
