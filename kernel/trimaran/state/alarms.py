"""Alarms: which member has raised which alarm, and which requests an alarm forbids.

Owns the bucket "alarms". The apply loop is the only writer. Whether a request is refused depends only on the replicated
set, so every member decides the same.
Source: etcd server/etcdserver/api/v3alarm/alarms.go, server/etcdserver/apply/{capped,corrupt}.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, Corrupt, NoSpace
from trimaran.mvcc.batch import WriteBatch
from trimaran.state.entry import Kind

BUCKET: Final = "alarms"

_NONE: Final = int(pb.AlarmType.NONE)
_NOSPACE: Final = int(pb.AlarmType.NOSPACE)
_CORRUPT: Final = int(pb.AlarmType.CORRUPT)

_KEY: Final = Struct(">iQ")  # alarm type, member id: the order of the responses to GET

_REFUSED_WHEN_CORRUPT: Final = frozenset(
    {
        Kind.PUT,
        Kind.EXPIRING_PUT,
        Kind.DELETE_RANGE,
        Kind.TXN,
        Kind.COMPACT,
        Kind.LEASE_GRANT,
        Kind.LEASE_REVOKE,
        Kind.LEASE_EXPIRE,
    }
)


class Alarms:
    """The active alarms, by (type, member id)."""

    __slots__ = ("_active", "corrupt", "is_manual", "no_space")

    def __init__(self) -> None:
        self._active: dict[tuple[int, int], None] = {}
        self.no_space = False
        self.corrupt = False
        #: Whether a client has raised NOSPACE through this member. It is not stored, and no entry's effect depends on it.
        self.is_manual = False

    def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        for key, _ in pairs:
            self._active[_KEY.unpack(key)] = None
        self._sum_up()

    def succeed(self, earlier: Alarms) -> None:
        """Take the place of the alarms of a state that a snapshot has replaced."""
        self.is_manual = earlier.is_manual and self.no_space

    def active(self, alarm: int = _NONE) -> list[tuple[int, int]]:
        """(type, member id) of the active alarms of a type, or of all for NONE; ascending."""
        return sorted(entry for entry in self._active if alarm in (_NONE, entry[0]))

    def apply(self, request: pb.AlarmRequest, batch: WriteBatch) -> bytes:
        """Process an AlarmRequest; return the AlarmResponse without its header."""
        entry = (int(request.alarm), int(request.memberID))
        affected: list[tuple[int, int]] = []
        if request.action == pb.AlarmRequest.GET:
            affected = self.active(entry[0])
        elif request.action == pb.AlarmRequest.ACTIVATE and entry[0] != _NONE:
            self._active[entry] = None
            batch.put(BUCKET, _KEY.pack(*entry), b"")
            affected = [entry]
        elif request.action == pb.AlarmRequest.DEACTIVATE and entry in self._active:
            del self._active[entry]
            batch.delete(BUCKET, _KEY.pack(*entry))
            affected = [entry]
        self._sum_up()
        members = [pb.AlarmMember(memberID=member, alarm=alarm) for alarm, member in affected]
        return pb.AlarmResponse(alarms=members).SerializeToString()

    def refusal(self, kind: Kind, adds_data: bool) -> ApiError | None:
        """The error for an entry that alarms forbid, or None.

        `adds_data`: it would store something new (a put, a lease).
        """
        if self.corrupt and kind in _REFUSED_WHEN_CORRUPT:
            return Corrupt()
        if self.no_space and adds_data:
            return NoSpace()
        return None

    def _sum_up(self) -> None:
        if self.no_space and not self.active(_NOSPACE):
            self.is_manual = False
        types = [alarm for alarm, _ in self._active]
        self.no_space = _NOSPACE in types
        self.corrupt = _CORRUPT in types
