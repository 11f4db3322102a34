"""The body of an EXPIRING_PUT entry: what the proposer has decided, followed by the client's request."""

from __future__ import annotations

from struct import Struct
from typing import Final

from trimaran.api.expiring_put import parse_expiring_put
from trimaran.state.deadline import DEADLINE_BYTES, Deadline, decode_deadline, encode_deadline
from trimaran.state.entry import EntryError

_LEASES: Final = Struct(">qq")  # the new lease, and the key's earlier one
_HEAD_BYTES: Final = _LEASES.size + DEADLINE_BYTES


def expiring_head(lease: int, earlier_lease: int, deadline: Deadline) -> bytes:
    """The body, up to the request."""
    return _LEASES.pack(lease, earlier_lease) + encode_deadline(deadline)


class ExpiringEntry:
    """A decoded body. `request.put.lease` is the lease to grant.

    `earlier_lease` is the one that the proposer last gave this key, or 0. If the key was deleted since, the state no
    longer links the two.
    """

    __slots__ = ("deadline", "earlier_lease", "request")

    def __init__(self, body: bytes) -> None:
        """Raises EntryError, DecodeError."""
        if len(body) < _HEAD_BYTES:
            raise EntryError(f"expiring put of {len(body)} bytes, shorter than its header of {_HEAD_BYTES}")
        lease, earlier_lease = _LEASES.unpack_from(body)
        self.earlier_lease: int = earlier_lease
        self.deadline = decode_deadline(body[_LEASES.size : _HEAD_BYTES])
        self.request = parse_expiring_put(body[_HEAD_BYTES:])
        self.request.put.lease = lease
