"""v3lockpb.Lock: a lock held by a lease, acquired and released with one call each.

The lock is a key under its name; the client that created the oldest key holds it. If the holder pauses until its lease
expires, another client gets the lock. So compare the key's create revision in every transaction that the lock protects.
Source: etcd server/etcdserver/api/v3lock/lock.go, client/v3/concurrency/mutex.go (behaviour and key layout).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from trimaran.api import errors
from trimaran.api.call import Call, Method
from trimaran.api.errors import ApiError
from trimaran.api.messages import LockRequest, LockResponse, RangeRequest, TxnRequest, UnlockRequest, UnlockResponse
from trimaran.member.services.base import with_request
from trimaran.member.steps import Steps, run
from trimaran_concurrency import waiting

if TYPE_CHECKING:
    from trimaran.member.member import Member

SERVICE = "/v3lockpb.Lock/"


def methods(member: Member) -> Mapping[str, Method]:
    def lock(call: Call, request: LockRequest) -> None:
        waiting.run_recipe(member, call, _lock(member, call, request))

    def unlock(call: Call, request: UnlockRequest) -> None:
        waiting.run_recipe(member, call, _unlock(member, call, request))

    return {
        SERVICE + "Lock": with_request(member, SERVICE + "Lock", lock),
        SERVICE + "Unlock": with_request(member, SERVICE + "Unlock", unlock),
    }


def _lock(member: Member, call: Call, request: LockRequest) -> Steps:
    lease_id = yield from waiting.session_lease(member, call, request.lease)
    prefix = request.name + b"/"
    key = b"%s%x" % (prefix, lease_id)
    revision, own_revision, owner = yield from _enter(member, call, prefix, key, lease_id)
    if owner is not None and owner != own_revision:
        waited = False
        try:
            yield from waiting.wait_for_predecessors(member, call, prefix, own_revision)
            waited = True
        finally:
            if not waited:  # The caller has gone, or the wait failed: its key must not block the clients behind it.
                _leave(member, key)
        # The lease may have expired during the wait. Then the lock was not acquired.
        revision, response = yield from waiting.read_range(member, call, RangeRequest(key=key))
        if not response.kvs:
            raise errors.SessionExpired()
    call.reply(member.header(revision) + LockResponse(key=key).SerializeToString())


def _enter(member: Member, call: Call, prefix: bytes, key: bytes, lease_id: int) -> Steps:
    """Create our key in the queue. Returns (header revision, our create revision, that of the oldest key or None)."""
    oldest = waiting.range_op(waiting.oldest_first(prefix))
    request = TxnRequest(
        compare=[waiting.is_absent(key)],
        success=[waiting.put_op(key, b"", lease_id), oldest],
        failure=[waiting.range_op(RangeRequest(key=key)), oldest],
    )
    revision, response = yield from waiting.transact(member, call, request)
    own = revision if response.succeeded else response.responses[0].response_range.kvs[0].create_revision
    owners = response.responses[1].response_range.kvs
    return revision, own, owners[0].create_revision if owners else None


def _leave(member: Member, key: bytes) -> None:
    """Delete the lock's key as the member itself: the caller's token may be invalid by now."""

    def steps() -> Steps:
        try:
            yield from waiting.delete(member, None, key)
        except ApiError:
            return  # no quorum: the key will be deleted when its lease expires

    run(steps())


def _unlock(member: Member, call: Call, request: UnlockRequest) -> Steps:
    revision = yield from waiting.delete(member, call, request.key)
    call.reply(member.header(revision) + UnlockResponse().SerializeToString())
