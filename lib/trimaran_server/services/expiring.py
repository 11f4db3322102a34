"""Expiring: a put with a TTL, as one log entry. The member chooses the lease's ID and deadline, because apply cannot."""

from __future__ import annotations

from collections import OrderedDict
from functools import partial
from typing import Final

from trimaran.api import errors
from trimaran.api.expiring_put import ExpiringPutFields
from trimaran.member.member import Member
from trimaran.state.cost import expiring_put_cost
from trimaran.state.entry import Kind
from trimaran.state.expiring_entry import expiring_head
from trimaran.state.leases import MAX_TTL_S
from trimaran.state.machine import ApplyResult
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.own_lease import choose_lease

#: How many keys a member remembers. The unused lease of any other key is left to expire.
_KEYS_MAX: Final = 1024


class ExpiringService:
    def __init__(self, member: Member) -> None:
        self._member = member
        #: The last lease by the hash of its key, so that putting and deleting a key in a loop does not pile up leases.
        self._recent: OrderedDict[int, int] = OrderedDict()

    def put(self, call: ServedCall, request: ExpiringPutFields) -> None:
        member = self._member
        if request.ttl_s > MAX_TTL_S:
            raise errors.LeaseTTLTooLarge
        choose_lease(member, request)
        lease, key_hash = request.put.lease, hash(request.put.key)
        head = expiring_head(
            lease, self._recent.get(key_hash, 0), member.lease_deadline(request.ttl_s, may_be_lock=False)
        )
        done = partial(self._applied, call, key_hash, lease)
        call.propose(Kind.EXPIRING_PUT, call.data, expiring_put_cost(request), done, 0, head)

    def _applied(self, call: ServedCall, key_hash: int, lease_id: int, result: ApplyResult) -> None:
        lease = None if result.written is None else self._member.machine.lessor.get(lease_id)
        if lease is not None:
            lease.client = (call.address, call.user, False, self._member.timers.now)
            self._recent[key_hash] = lease_id
            self._recent.move_to_end(key_hash)
            if len(self._recent) > _KEYS_MAX:
                self._recent.popitem(last=False)
        call.respond(result)
