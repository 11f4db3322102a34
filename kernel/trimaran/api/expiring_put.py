"""Encodes and decodes an ExpiringPutRequest: the usual form by hand (see put.py), everything else with protobuf."""

from __future__ import annotations

from typing import Final

from trimaran.api import messages as pb
from trimaran.api.put import PutFields, parse_put
from trimaran.api.wire import NUMBER_OCTETS, read_length, varint

EXPIRING_PUT: Final = "/trimaran.Expiring/Put"

_by_protobuf: Final = pb.ExpiringPutRequest.FromString
_TTL: Final = 0x08
_PUT: Final = 0x12
_IF_MISSING: Final = b"\x18\x01"


class ExpiringPutFields:
    """The fields of an ExpiringPutRequest. The member sets `put.lease` after it has validated the request."""

    __slots__ = ("if_missing", "put", "ttl_s")

    def __init__(self, ttl_s: int, put: PutFields, if_missing: bool) -> None:
        self.ttl_s = ttl_s
        self.put = put
        self.if_missing = if_missing


def encode_expiring_put(ttl_s: int, put: bytes, if_missing: bool) -> bytes:
    """`put` is an encoded PutRequest."""
    return b"".join((b"\x08", varint(ttl_s), b"\x12", varint(len(put)), put, _IF_MISSING if if_missing else b""))


def parse_expiring_put(data: bytes) -> ExpiringPutFields:
    """Raises DecodeError for bytes that are not an ExpiringPutRequest."""
    size = len(data)
    if size and data[0] == _TTL:
        ttl_s, at = read_length(data, 1, NUMBER_OCTETS)
        if ttl_s >= 0 and at < size and data[at] == _PUT:
            put_bytes, start = read_length(data, at + 1)
            end = start + put_bytes
            if put_bytes >= 0 and (end == size or (end < size and data[end:] == _IF_MISSING)):
                return ExpiringPutFields(ttl_s, parse_put(data[start:end]), end < size)
    request = _by_protobuf(data)
    return ExpiringPutFields(request.TTL, parse_put(request.put.SerializeToString()), request.if_missing)
