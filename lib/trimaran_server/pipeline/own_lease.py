"""The lease that a put with a TTL grants for its key.

Plugins see such a put as the two requests that a client sends to etcd: a LeaseGrant, and a Put or Txn with that lease.
So a rule for either one also holds here, without knowing this RPC.
"""

from __future__ import annotations

from trimaran.api.expiring_put import EXPIRING_PUT, ExpiringPutFields
from trimaran.api.needs import GRANT_ACTION
from trimaran.api.policy import Principal, Request
from trimaran.api.ttl_lease import RANDOM_BITS, ttl_lease_id
from trimaran.member.member import Member


def choose_lease(member: Member, request: ExpiringPutFields) -> None:
    """Give the request an ID that no lease has now, unless it has one already."""
    while not request.put.lease:
        lease = ttl_lease_id(member.random.getrandbits(RANDOM_BITS))
        if lease not in member.machine.lessor:
            request.put.lease = lease


def grant_request(principal: Principal, request: ExpiringPutFields) -> Request:
    details = {"TTL": str(request.ttl_s), "ID": str(request.put.lease)}
    return Request(principal, GRANT_ACTION.rpc, [GRANT_ACTION], [], [], details, EXPIRING_PUT, True)
