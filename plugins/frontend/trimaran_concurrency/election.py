"""v3electionpb.Election: elects one leader per name; it proclaims a value that others can observe.

Uses the same queue of keys as a lock. The leader is the client that created the oldest key, and the key's value is the
proclaimed one.
Source: etcd server/etcdserver/api/v3election/election.go, client/v3/concurrency/election.go (behaviour and key layout).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from trimaran.api import errors
from trimaran.api.call import Call, Method
from trimaran.api.errors import ApiError
from trimaran.api.keyrange import prefix_end
from trimaran.api.messages import (
    CampaignRequest,
    CampaignResponse,
    DeleteRangeRequest,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ProclaimResponse,
    RangeRequest,
    RequestOp,
    ResignRequest,
    ResignResponse,
    TxnRequest,
)
from trimaran.api.wire import decode_kv
from trimaran.member.services.base import with_request, writable
from trimaran.member.steps import Steps, run
from trimaran_concurrency import waiting

if TYPE_CHECKING:
    from trimaran.member.member import Member

SERVICE = "/v3electionpb.Election/"


def methods(member: Member) -> Mapping[str, Method]:
    service = ElectionService(member)
    handlers = {
        "Campaign": lambda call, request: waiting.run_recipe(member, call, service.campaign(call, request)),
        "Proclaim": lambda call, request: waiting.run_recipe(member, call, service.proclaim(call, request)),
        "Leader": lambda call, request: waiting.run_recipe(member, call, service.leader(call, request)),
        "Observe": lambda call, request: waiting.run_recipe(member, call, service.observe(call, request)),
        "Resign": lambda call, request: waiting.run_recipe(member, call, service.resign(call, request)),
    }
    return {SERVICE + name: with_request(member, SERVICE + name, handle) for name, handle in handlers.items()}


class ElectionService:
    def __init__(self, member: Member) -> None:
        self._member = member

    def campaign(self, call: Call, request: CampaignRequest) -> Steps:
        member = self._member
        lease_id = yield from waiting.session_lease(member, call, request.lease)
        prefix = request.name + b"/"
        key = b"%s%x" % (prefix, lease_id)
        enter = TxnRequest(
            compare=[waiting.is_absent(key)],
            success=[waiting.put_op(key, request.value, lease_id)],
            failure=[waiting.range_op(RangeRequest(key=key))],
        )
        revision, response = yield from waiting.transact(member, call, enter)
        own_revision = revision
        leading = False
        try:
            if not response.succeeded:
                kv = response.responses[0].response_range.kvs[0]
                own_revision = kv.create_revision
                if kv.value != request.value:
                    yield from self._proclaim(call, key, own_revision, request.value, lease_id)
            yield from waiting.wait_for_predecessors(member, call, prefix, own_revision)
            # If the lease expired during the wait, the key is gone and the campaign has failed. etcd reports it as won.
            wire = member.store.get(key)
            if wire is None or decode_kv(wire).create_revision != own_revision:
                raise errors.SessionExpired()
            leading = True
        finally:
            if not leading:
                self._withdraw(key, own_revision)
        leader = LeaderKey(name=request.name, key=key, rev=own_revision, lease=lease_id)
        call.reply(member.header(revision) + CampaignResponse(leader=leader).SerializeToString())

    def proclaim(self, call: Call, request: ProclaimRequest) -> Steps:
        if not request.HasField("leader"):
            raise errors.MissingLeaderKey()
        leader = request.leader
        lease_id = yield from waiting.session_lease(self._member, call, leader.lease)
        revision = yield from self._proclaim(call, leader.key, leader.rev, request.value, lease_id)
        call.reply(self._member.header(revision) + ProclaimResponse().SerializeToString())

    def leader(self, call: Call, request: LeaderRequest) -> Steps:
        oldest = waiting.oldest_first(request.name + b"/")
        revision, response = yield from waiting.read_range(self._member, call, oldest)
        if not response.kvs:
            raise errors.ElectionNoLeader()
        call.reply(self._member.header(revision) + LeaderResponse(kv=response.kvs[0]).SerializeToString())

    def resign(self, call: Call, request: ResignRequest) -> Steps:
        if not request.HasField("leader"):
            raise errors.MissingLeaderKey()
        revision, _ = yield from waiting.transact(
            self._member, call, _resignation(request.leader.key, request.leader.rev)
        )
        call.reply(self._member.header(revision) + ResignResponse().SerializeToString())

    def observe(self, call: Call, request: LeaderRequest) -> Steps:
        """Send the leader's value now, and after each change of value or leader."""
        member = self._member
        prefix = request.name + b"/"
        alarm = waiting.Wakeup()
        end = prefix_end(prefix)
        watcher = member.hub.add(0, prefix, end, 0, want_prev_kv=False, no_put=False, no_delete=False, sink=alarm)
        sent = (b"", 0)

        try:
            while True:
                revision, response = yield from waiting.read_range(member, call, waiting.oldest_first(prefix))
                if response.kvs:
                    kv = response.kvs[0]
                    if (kv.key, kv.mod_revision) != sent:
                        sent = (kv.key, kv.mod_revision)
                        if not call.send(member.header(revision) + LeaderResponse(kv=kv).SerializeToString()):
                            yield writable(call)
                yield alarm.wait
        finally:
            member.hub.remove(watcher)

    def _proclaim(self, call: Call, key: bytes, created: int, value: bytes, lease_id: int) -> Steps:
        """Update the leader's key and return the revision.

        Raises ApiError if the key is not the one of this campaign.
        """
        request = TxnRequest(compare=[waiting.created_at(key, created)], success=[waiting.put_op(key, value, lease_id)])
        revision, response = yield from waiting.transact(self._member, call, request)
        if not response.succeeded:
            raise errors.ElectionNotLeader()
        return revision

    def _withdraw(self, key: bytes, created: int) -> None:
        """Delete the campaign's key as the member itself: the caller's token may be invalid by now."""

        def steps() -> Steps:
            try:
                yield from waiting.transact(self._member, None, _resignation(key, created))
            except ApiError:
                return  # no quorum: the key will be deleted when its lease expires

        run(steps())


def _resignation(key: bytes, created: int) -> TxnRequest:
    delete = RequestOp(request_delete_range=DeleteRangeRequest(key=key))
    return TxnRequest(compare=[waiting.created_at(key, created)], success=[delete])
