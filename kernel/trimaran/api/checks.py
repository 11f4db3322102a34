"""Checks that need only the request itself; run before it is proposed.

Pure. Each check returns nothing or raises etcd's error, in etcd's order. The table of RPCs (services.py) also passes it
the limits. Conditions that depend on the store (an unknown lease, a compacted revision) are checked at apply.
Source: etcd server/etcdserver/api/v3rpc/key.go, pkg/adt/interval_tree.go, client/pkg/types/urls.go (behaviour).
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Container, Sequence
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.errors import (
    Compacted,
    DuplicateKey,
    EmptyKey,
    InvalidSortOption,
    KeyNotFound,
    LeaseProvided,
    MemberBadURLs,
    RangeStreamFiltered,
    RangeStreamSorted,
    StatusCode,
    StatusError,
    TooManyOps,
    ValueProvided,
)
from trimaran.api.expiring_put import ExpiringPutFields
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields, has_revision_filters, is_default_order
from trimaran.api.transaction import Operation, TxnFields

_SORT_ORDERS: Final = frozenset(pb.RangeRequest.SortOrder.values())
_SORT_TARGETS: Final = frozenset(pb.RangeRequest.SortTarget.values())

#: Schemes of peer URLs: etcd's, and those of trimaran's own transports. Those with a host have the form
#: scheme://host:port.
HOST_SCHEMES: Final = frozenset({"http", "https", "tcp", "tls", "nacl"})
PEER_SCHEMES: Final = HOST_SCHEMES | {"unix", "unixs"}
_URL: Final = re.compile(r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*)://(?P<rest>\S+)")
#: host:port, optionally after a key, as some transports need it.
_ADDRESS: Final = re.compile(r"(?:[^/?#@]+@)?(?:\[[0-9a-fA-F:.%]+\]|[^/?#@:%\[\]]+):[0-9]{1,5}")


def check_range(request: RangeFields, _limits: object = None) -> None:
    if not request.key:
        raise EmptyKey
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        raise InvalidSortOption


def check_range_stream(request: RangeFields, _limits: object = None) -> None:
    check_range(request)
    if not is_default_order(request):
        raise RangeStreamSorted
    if has_revision_filters(request):
        raise RangeStreamFiltered


def check_put(request: PutFields, _limits: object = None) -> None:
    if not request.key:
        raise EmptyKey
    if request.ignore_value and request.value:
        raise ValueProvided
    if request.ignore_lease and request.lease:
        raise LeaseProvided


def check_expiring_put(request: ExpiringPutFields, _limits: object = None) -> None:
    check_put(request.put)
    if request.put.lease or request.put.ignore_lease:
        raise LeaseProvided
    if request.ttl_s <= 0:
        text = f"trimaran: the TTL must be at least 1 second, got {request.ttl_s}"
        raise StatusError(StatusCode.INVALID_ARGUMENT, text, retry_safe=True)


def check_delete_range(request: pb.DeleteRangeRequest, _limits: object = None) -> None:
    if not request.key:
        raise EmptyKey


def check_txn(request: TxnFields, ops_max: int) -> None:
    """First the size limits, then overlaps: the limits bound the cost of the second part."""
    _check_shape(request, ops_max)
    _check_overlaps(request.success)
    _check_overlaps(request.failure)


def check_watch(request: pb.WatchRequest, _limits: object = None) -> None:
    create = request.create_request
    if create.start_revision < 0:
        raise Compacted
    if create.range_end not in (b"", b"\0") and (create.key or b"\0") >= create.range_end:
        raise StatusError(StatusCode.INVALID_ARGUMENT, "mvcc: watcher range is empty")


def peer_urls(urls: Sequence[str], schemes: Container[str] = PEER_SCHEMES) -> tuple[str, ...]:
    """The URLs trimmed and sorted, as etcd stores them.

    Raises MemberBadURLs for an empty list, an unknown scheme, or a URL that must be scheme://host:port and is not.
    """
    found = [_URL.fullmatch(url.strip()) for url in urls]
    read = [(match["scheme"].lower(), match["rest"]) for match in found if match]
    if not urls or len(read) < len(urls):
        raise MemberBadURLs
    if not all(scheme in schemes and (scheme not in HOST_SCHEMES or _ADDRESS.fullmatch(rest)) for scheme, rest in read):
        raise MemberBadURLs
    return tuple(sorted(f"{scheme}://{rest}" for scheme, rest in read))


def _check_shape(request: TxnFields, ops_max: int) -> None:
    # A nested transaction may only use what its parents have left, so the limit bounds depth and width.
    ops = max(len(request.compare), len(request.success), len(request.failure))
    if ops > ops_max:
        raise TooManyOps
    for condition in request.compare:
        if not condition.key:
            raise EmptyKey
    for branch in (request.success, request.failure):
        for op in branch:
            _check_op(op, ops_max - ops)


def _check_op(op: Operation, ops_max: int) -> None:
    if isinstance(op, PutFields):
        check_put(op)
    elif isinstance(op, RangeFields):
        check_range(op)
    elif isinstance(op, TxnFields):
        _check_shape(op, ops_max)
    elif op is not None:
        check_delete_range(op)
    else:
        raise KeyNotFound


class _Deletes:
    """Deleted key ranges, half-open; the end "" means no end. Only asked about single keys."""

    def __init__(self) -> None:
        self.ranges: list[tuple[bytes, bytes]] = []
        self._merged: list[tuple[bytes, bytes]] | None = None

    def add(self, ranges: Sequence[tuple[bytes, bytes]]) -> None:
        self.ranges.extend(ranges)
        self._merged = None

    def hold(self, key: bytes) -> bool:
        if not self.ranges:
            return False
        if self._merged is None:
            self._merged = _merge(self.ranges)
        at = bisect_right(self._merged, key, key=_start) - 1
        return at >= 0 and (not self._merged[at][1] or key < self._merged[at][1])


def _start(span: tuple[bytes, bytes]) -> bytes:
    return span[0]


def _merge(ranges: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    merged: list[tuple[bytes, bytes]] = []
    for start, end in sorted(ranges, key=_start):
        if merged and (not merged[-1][1] or start <= merged[-1][1]):
            before, reach = merged[-1]
            merged[-1] = (before, b"" if not reach or not end else max(reach, end))
        else:
            merged.append((start, end))
    return merged


def _deleted(request: pb.DeleteRangeRequest) -> list[tuple[bytes, bytes]]:
    # etcd compares the end b"\0" (all following keys) as a plain string here, so the range looks reversed and empty:
    # such a delete overlaps no put. Kept, because requests that etcd accepts must not fail here.
    start, end = request.key, request.range_end
    if not end:
        return [(start, start + b"\x00")]
    return [(start, end)] if start < end else []


def _check_overlaps(ops: Sequence[Operation]) -> tuple[set[bytes], list[tuple[bytes, bytes]]]:
    """The keys put and the ranges deleted by a branch, including nested ones. Raises DuplicateKey for a conflict.

    A key may be put once on any path through the branch. A put is refused if a delete of the same level, or of an
    earlier nested transaction, covers its key. A later nested delete is allowed: this is etcd's rule, including the
    order of checks.
    """
    deletes = _Deletes()
    for op in ops:
        if isinstance(op, pb.DeleteRangeRequest):
            deletes.add(_deleted(op))
    puts: set[bytes] = set()
    for op in ops:
        if isinstance(op, TxnFields):
            _check_nested(op, puts, deletes)
    for op in ops:
        if isinstance(op, PutFields):
            if op.key in puts or deletes.hold(op.key):
                raise DuplicateKey
            puts.add(op.key)
    return puts, deletes.ranges


def _check_nested(request: TxnFields, puts: set[bytes], deletes: _Deletes) -> None:
    then_puts, then_deletes = _check_overlaps(request.success)
    else_puts, else_deletes = _check_overlaps(request.failure)
    # Only one of the two branches runs, so they may put the same key.
    nested = then_puts | else_puts
    if not puts.isdisjoint(nested) or any(map(deletes.hold, nested)):
        raise DuplicateKey
    puts |= nested
    deletes.add(then_deletes)
    deletes.add(else_deletes)
