"""v3lockpb.Lock: a lock held by a lease, acquired and released with one call each.

The lock is a key under its name; the client that created the oldest key holds it. If the holder pauses until its lease
expires, another client gets the lock. So compare the key's create revision in every transaction that the lock protects.
Source: etcd server/etcdserver/api/v3lock/lock.go, client/v3/concurrency/mutex.go (behaviour and key layout).
"""

from __future__ import annotations

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.hooks.services import ServiceCall, Waiting
from trimaran_concurrency import waiting

SERVICE = "/v3lockpb.Lock/"


def lock(call: ServiceCall, request: pb.LockRequest) -> Waiting[pb.LockResponse]:
    lease_id = yield from waiting.session_lease(call, request.lease)
    prefix = request.name + b"/"
    key = b"%s%x" % (prefix, lease_id)
    revision, own_revision, owner = yield from _enqueue(call, prefix, key, lease_id)
    if owner is not None and owner != own_revision:
        try:
            yield from waiting.wait_for_predecessors(call, prefix, own_revision)
        except BaseException:  # The caller has gone, or the wait failed: its key must not block the clients behind it.
            call.clean_up(waiting.deletion(key, own_revision))
            raise
        # During the wait, the lease may have expired, or the key may have been created again at the back of the queue.
        found = yield from call.request(pb.RangeRequest(key=key))
        if not found.kvs or found.kvs[0].create_revision != own_revision:
            raise errors.SessionExpired()
        revision = found.header.revision
    return pb.LockResponse(header=call.header(revision), key=key)


def unlock(call: ServiceCall, request: pb.UnlockRequest) -> Waiting[pb.UnlockResponse]:
    deleted = yield from call.request(pb.DeleteRangeRequest(key=request.key))
    return pb.UnlockResponse(header=deleted.header)


def _enqueue(call: ServiceCall, prefix: bytes, key: bytes, lease_id: int) -> Waiting[tuple[int, int, int | None]]:
    """Create our key in the queue. Returns (header revision, our create revision, that of the oldest key or None)."""
    oldest = waiting.range_op(waiting.oldest_first(prefix))
    response = yield from call.request(waiting.create_or_get(key, b"", lease_id, oldest))
    revision = response.header.revision
    own = revision if response.succeeded else response.responses[0].response_range.kvs[0].create_revision
    owners = response.responses[1].response_range.kvs
    return revision, own, owners[0].create_revision if owners else None
