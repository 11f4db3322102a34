"""Decodes a RangeRequest: the usual form by hand, everything else with protobuf.

As in put.py: each access to a protobuf field takes longer than decoding a small request here, and a read uses ten
fields. The result is always the same as protobuf's.
"""

from __future__ import annotations

from typing import Final

from trimaran.api import messages as pb
from trimaran.api.wire import NUMBER_OCTETS, read_length

_by_protobuf: Final = pb.RangeRequest.FromString

_UNSORTED: Final = int(pb.RangeRequest.NONE)
_ASCENDING: Final = int(pb.RangeRequest.ASCEND)
_BY_KEY: Final = int(pb.RangeRequest.KEY)

# Tags of the fields that are decoded by hand.
_KEY: Final = 0x0A
_RANGE_END: Final = 0x12
_LIMIT: Final = 0x18
_REVISION: Final = 0x20
_SERIALIZABLE: Final = 0x38
_KEYS_ONLY: Final = 0x40
_COUNT_ONLY: Final = 0x48


class RangeFields:
    """The fields of a RangeRequest, with the same names. Treat it as immutable."""

    __slots__ = (
        "count_only",
        "key",
        "keys_only",
        "limit",
        "max_create_revision",
        "max_mod_revision",
        "min_create_revision",
        "min_mod_revision",
        "range_end",
        "revision",
        "serializable",
        "sort_order",
        "sort_target",
    )

    def __init__(self) -> None:
        """A request with default values."""
        self.key = b""
        self.range_end = b""
        self.limit = 0
        self.revision = 0
        self.sort_order = 0
        self.sort_target = 0
        self.serializable = False
        self.keys_only = False
        self.count_only = False
        self.min_mod_revision = 0
        self.max_mod_revision = 0
        self.min_create_revision = 0
        self.max_create_revision = 0

    def at(self, revision: int) -> RangeFields:
        """A copy with this revision."""
        made = _copied(self)
        made.revision = revision
        return made


def is_default_order(request: RangeFields) -> bool:
    """Whether the requested order is that of the index."""
    order = request.sort_order
    return order == _UNSORTED or (order == _ASCENDING and request.sort_target == _BY_KEY)


def wants_last_keys(request: RangeFields) -> bool:
    """Whether it asks only for a limited number of the highest keys in its range."""
    is_reversed = not is_default_order(request) and request.sort_target == _BY_KEY
    return is_reversed and request.limit > 0 and bool(request.range_end) and not has_revision_filters(request)


def has_revision_filters(request: RangeFields) -> bool:
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def parse_range(data: bytes) -> RangeFields:
    """Raises DecodeError for bytes that are not a RangeRequest."""
    request = RangeFields()
    at, size = 0, len(data)
    while at < size:
        tag = data[at]
        n, at = read_length(data, at + 1, NUMBER_OCTETS)
        if n < 0:
            return _copied(_by_protobuf(data))
        if tag in (_KEY, _RANGE_END):
            end = at + n
            if end > size:
                return _copied(_by_protobuf(data))
            if tag == _KEY:
                request.key = data[at:end]
            else:
                request.range_end = data[at:end]
            at = end
        elif tag == _LIMIT:
            request.limit = n
        elif tag == _REVISION:
            request.revision = n
        elif tag == _SERIALIZABLE:
            request.serializable = n != 0
        elif tag == _KEYS_ONLY:
            request.keys_only = n != 0
        elif tag == _COUNT_ONLY:
            request.count_only = n != 0
        else:
            return _copied(_by_protobuf(data))
    return request


def _copied(request: RangeFields | pb.RangeRequest) -> RangeFields:
    made = RangeFields()
    made.key, made.range_end = request.key, request.range_end
    made.limit, made.revision = request.limit, request.revision
    made.sort_order, made.sort_target = request.sort_order, request.sort_target
    made.serializable, made.keys_only, made.count_only = request.serializable, request.keys_only, request.count_only
    made.min_mod_revision, made.max_mod_revision = request.min_mod_revision, request.max_mod_revision
    made.min_create_revision, made.max_create_revision = request.min_create_revision, request.max_create_revision
    return made
