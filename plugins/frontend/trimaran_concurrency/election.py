"""v3electionpb.Election: elects one leader per name; it proclaims a value that others can observe.

Uses the same queue of keys as a lock. The leader is the client that created the oldest key, and the key's value is the
proclaimed one.
Source: etcd server/etcdserver/api/v3election/election.go, client/v3/concurrency/election.go (behaviour and key layout).
"""

from __future__ import annotations

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.keyrange import prefix_end
from trimaran.hooks.services import ServiceCall, Waiting
from trimaran_concurrency import waiting

SERVICE = "/v3electionpb.Election/"


def campaign(call: ServiceCall, request: pb.CampaignRequest) -> Waiting[pb.CampaignResponse]:
    lease_id = yield from waiting.session_lease(call, request.lease)
    prefix = request.name + b"/"
    key = b"%s%x" % (prefix, lease_id)
    response = yield from call.request(waiting.create_or_get(key, request.value, lease_id))
    own_revision = response.header.revision
    try:
        if not response.succeeded:
            kv = response.responses[0].response_range.kvs[0]
            own_revision = kv.create_revision
            if kv.value != request.value:
                yield from _proclaim(call, key, own_revision, request.value, lease_id)
        yield from waiting.wait_for_predecessors(call, prefix, own_revision)
        # If the lease expired during the wait, the key is gone and the campaign has failed. etcd reports it as won.
        own = yield from call.request(pb.RangeRequest(key=key, serializable=True))
        if not own.kvs or own.kvs[0].create_revision != own_revision:
            raise errors.SessionExpired()
    except BaseException:
        call.clean_up(waiting.deletion(key, own_revision))
        raise
    elected = pb.LeaderKey(name=request.name, key=key, rev=own_revision, lease=lease_id)
    return pb.CampaignResponse(header=call.header(response.header.revision), leader=elected)


def proclaim(call: ServiceCall, request: pb.ProclaimRequest) -> Waiting[pb.ProclaimResponse]:
    if not request.HasField("leader"):
        raise errors.MissingLeaderKey()
    lease_id = yield from waiting.session_lease(call, request.leader.lease)
    header = yield from _proclaim(call, request.leader.key, request.leader.rev, request.value, lease_id)
    return pb.ProclaimResponse(header=header)


def leader(call: ServiceCall, request: pb.LeaderRequest) -> Waiting[pb.LeaderResponse]:
    found = yield from call.request(waiting.oldest_first(request.name + b"/"))
    if not found.kvs:
        raise errors.ElectionNoLeader()
    return pb.LeaderResponse(header=found.header, kv=found.kvs[0])


def resign(call: ServiceCall, request: pb.ResignRequest) -> Waiting[pb.ResignResponse]:
    if not request.HasField("leader"):
        raise errors.MissingLeaderKey()
    response = yield from call.request(waiting.deletion(request.leader.key, request.leader.rev))
    return pb.ResignResponse(header=response.header)


def observe(call: ServiceCall, request: pb.LeaderRequest) -> Waiting[None]:
    """Send the leader's value now, and after each change of value or leader."""
    prefix = request.name + b"/"
    sent = (b"", 0)
    while True:
        found = yield from call.request(waiting.oldest_first(prefix))
        if found.kvs and (found.kvs[0].key, found.kvs[0].mod_revision) != sent:
            kv = found.kvs[0]
            sent = (kv.key, kv.mod_revision)
            yield from call.send(pb.LeaderResponse(header=found.header, kv=kv))
        yield from call.wait_for_change(prefix, prefix_end(prefix), after=found.header.revision)


def _proclaim(call: ServiceCall, key: bytes, created: int, value: bytes, lease_id: int) -> Waiting[pb.ResponseHeader]:
    """Update the leader's key. Raises ApiError if the key does not belong to this campaign."""
    request = pb.TxnRequest(compare=[waiting.created_at(key, created)], success=[waiting.put_op(key, value, lease_id)])
    response: pb.TxnResponse = yield from call.request(request)
    if not response.succeeded:
        raise errors.ElectionNotLeader()
    return response.header
