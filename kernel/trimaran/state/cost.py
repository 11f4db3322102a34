"""Estimates how much a request adds to the store; this is checked against the space quota.

Pure. Only puts and leases cost something; for a transaction, the more expensive branch counts.
Source: etcd server/storage/quota.go (numbers and rules).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trimaran.api.expiring_put import ExpiringPutFields
from trimaran.api.put import PutFields, parse_put
from trimaran.api.transaction import Operation, TxnFields, parse_transaction
from trimaran.state.entry import Kind
from trimaran.state.expiring_entry import ExpiringEntry

#: Bytes added for each key or lease besides its own bytes.
KV_OVERHEAD: Final = 256
LEASE_OVERHEAD: Final = 64


def cost(kind: Kind, body: bytes) -> int:
    """Estimated bytes that the request `body`, as in its entry, adds to the store; 0 if it needs no space."""
    if kind == Kind.PUT:
        return put_cost(parse_put(body))
    if kind == Kind.TXN:
        return txn_cost(parse_transaction(body))
    if kind == Kind.EXPIRING_PUT:
        return expiring_put_cost(ExpiringEntry(body).request)
    return LEASE_OVERHEAD if kind == Kind.LEASE_GRANT else 0


def put_cost(request: PutFields) -> int:
    return KV_OVERHEAD + len(request.key) + len(request.value)


def expiring_put_cost(request: ExpiringPutFields) -> int:
    return put_cost(request.put) + LEASE_OVERHEAD


def txn_cost(request: TxnFields) -> int:
    return max(_branch_cost(request.success), _branch_cost(request.failure))


def _branch_cost(ops: Iterable[Operation]) -> int:
    total = 0
    for op in ops:
        if isinstance(op, PutFields):
            total += put_cost(op)
        elif isinstance(op, TxnFields):
            total += txn_cost(op)
    return total
