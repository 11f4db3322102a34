"""The queue of keys that locks and elections share: one key for each waiter, and the oldest key wins."""

from __future__ import annotations

from trimaran.api import messages as pb
from trimaran.api.keyrange import prefix_end
from trimaran.hooks.services import ServiceCall, Waiting

#: The TTL of the lease for a Lock or Campaign that names none, in seconds; etcd's session default.
SESSION_TTL_S = 60


def session_lease(call: ServiceCall, lease_id: int) -> Waiting[int]:
    """Returns `lease_id`, or a new lease if it is 0."""
    if lease_id:
        return lease_id
    granted: pb.LeaseGrantResponse = yield from call.request(pb.LeaseGrantRequest(TTL=SESSION_TTL_S))
    return granted.ID


def oldest_first(prefix: bytes) -> pb.RangeRequest:
    """The oldest key under `prefix`: that of the lock's holder or the elected leader."""
    order, target = pb.RangeRequest.ASCEND, pb.RangeRequest.CREATE
    return pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), sort_order=order, sort_target=target, limit=1)


def created_at(key: bytes, revision: int) -> pb.Compare:
    return pb.Compare(key=key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=revision)


def is_absent(key: bytes) -> pb.Compare:
    return created_at(key, 0)


def range_op(request: pb.RangeRequest) -> pb.RequestOp:
    return pb.RequestOp(request_range=request)


def put_op(key: bytes, value: bytes, lease_id: int) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease_id))


def create_or_get(key: bytes, value: bytes, lease_id: int, *then: pb.RequestOp) -> pb.TxnRequest:
    """Creates the key, or reads it if it exists. `then` follows in both cases."""
    get = range_op(pb.RangeRequest(key=key))
    return pb.TxnRequest(compare=[is_absent(key)], success=[put_op(key, value, lease_id), *then], failure=[get, *then])


def deletion(key: bytes, created: int) -> pb.TxnRequest:
    """Deletes the key, but not a later one with the same name."""
    delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
    return pb.TxnRequest(compare=[created_at(key, created)], success=[delete])


def wait_for_predecessors(call: ServiceCall, prefix: bytes, own_revision: int) -> Waiting[None]:
    """Wait until every key under `prefix` that was created before `own_revision` is gone.

    Watches one key at a time, the youngest of them. So the release of a lock wakes only the next waiter.
    """
    request = oldest_first(prefix)
    request.sort_order = pb.RangeRequest.DESCEND
    request.max_create_revision = own_revision - 1
    while True:
        found = yield from call.request(request)
        if not found.kvs:
            return
        yield from call.wait_for_change(found.kvs[0].key, after=found.header.revision, deletes_only=True)
