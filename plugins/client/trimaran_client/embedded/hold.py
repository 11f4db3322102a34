"""Keeps a lease alive in the node's own process; also opens the stream for single renewals."""

from __future__ import annotations

from collections.abc import Mapping

import trio

from trimaran.api import messages as pb
from trimaran.api.call import StreamHandler
from trimaran.node import Timer
from trimaran_client import lease_expiry
from trimaran_client.backend import LEASE_KEEP_ALIVE
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.embedded.task_calls import NO_METADATA, LocalStreamCall
from trimaran_client.lease_expiry import Expiry
from trimaran_client.values import LeaseGrant

_REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
#: How often a renewal that is due is checked for its response, or sent again.
_POLL_S = 0.1


def open_renewals(
    calls: EmbeddedCalls, metadata: Mapping[str, str] = NO_METADATA
) -> tuple[LocalStreamCall, StreamHandler]:
    """Open a stream for LeaseKeepAliveRequests. End its call with `calls.end_call`."""
    call = LocalStreamCall(LEASE_KEEP_ALIVE, metadata)
    handler: StreamHandler = calls.method(LEASE_KEEP_ALIVE).start(call)
    calls.open.add(call)
    return call, handler


class EmbeddedHold:
    """A lease renewed by the member's own timers (backend.LeaseHold): no task, and no gap while its owner computes."""

    def __init__(self, calls: EmbeddedCalls, grant: LeaseGrant) -> None:
        self._calls = calls
        self._grant = grant
        self._lost = trio.Event()
        self._stopped = False
        self._expiry = Expiry.of(grant)
        self._sent_at = 0.0
        self._renewal: LocalStreamCall | None = None
        self._timer = self._later()

    @property
    def lost(self) -> bool:
        return self._expiry.has_passed

    async def wait_lost(self) -> None:
        await self._lost.wait()

    async def stop(self, *, revoke: bool) -> None:
        self._give_up()
        if revoke and not self.lost:
            request = pb.LeaseRevokeRequest(ID=self._grant.id)
            await self._calls.start_unary(_REVOKE, request.SerializeToString())

    def _later(self) -> Timer:
        due_in_s = 0.0 if self._renewal else self._expiry.renewal_due_at(self._grant.ttl_s) - lease_expiry.now()
        return self._calls.call_after(max(due_in_s, _POLL_S), self._renew)

    def _renew(self) -> None:
        """Send a renewal, or check the result of the one that was sent."""
        if self.lost:
            self.lose()
            return
        if self._renewal is None:
            self._sent_at = lease_expiry.now()
            self._renewal, handler = open_renewals(self._calls)
            handler.on_message(pb.LeaseKeepAliveRequest(ID=self._grant.id).SerializeToString())
        self._collect()
        if not self._stopped:
            self._timer = self._later()

    def _collect(self) -> None:
        call = self._renewal
        response = None if call is None else call.take()
        if call is None or (response is None and call.error is None):
            return
        self._renewal = None
        self._calls.end_call(call)
        if response is None:
            return  # a failed renewal is retried: the lease is lost only after its TTL
        if pb.LeaseKeepAliveResponse.FromString(response).TTL > 0:
            self._expiry.extend(self._sent_at, self._grant.ttl_s)
        else:
            self.lose()

    def lose(self) -> None:
        self._expiry.end()
        self._lost.set()
        self._give_up()

    def _give_up(self) -> None:
        self._stopped = True
        self._calls.end_hold(self)
        self._timer.cancel()
        if self._renewal is not None:
            self._calls.end_call(self._renewal)
            self._renewal = None
