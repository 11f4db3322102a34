"""Carries a client's renewals (../leases/renewals.py) to the node in its own process, each over a stream of its own."""

from __future__ import annotations

from collections.abc import Mapping

import trio

from trimaran.api import messages as pb
from trimaran.api.call import StreamHandler
from trimaran.api.errors import ApiError
from trimaran_client.calls.backend import LEASE_KEEP_ALIVE
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.embedded.task_calls import NO_METADATA, LocalStreamCall
from trimaran_client.leases.renewals import Renewal, Renewals
from trimaran_client.life.tasks import Tasks

_REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
#: The delay before a failed renewal is sent again.
_RETRY_S = 0.1


def open_renewals(
    calls: EmbeddedCalls, metadata: Mapping[str, str] = NO_METADATA
) -> tuple[LocalStreamCall, StreamHandler]:
    """Open a stream for LeaseKeepAliveRequests. End its call with `calls.end_call`."""
    call = LocalStreamCall(LEASE_KEEP_ALIVE, metadata)
    handler: StreamHandler = calls.method(LEASE_KEEP_ALIVE).start(call)
    calls.open.add(call)
    return call, handler


async def renew_once(calls: EmbeddedCalls, request: bytes, metadata: Mapping[str, str] = NO_METADATA) -> bytes:
    """Send one LeaseKeepAliveRequest and return the response. Raises ApiError."""
    await calls.maybe_yield()
    call, handler = open_renewals(calls, metadata)
    try:
        handler.on_message(request)
        return await call.receive()
    finally:
        calls.end_call(call)


class EmbeddedRenewals(Renewals):
    def __init__(self, calls: EmbeddedCalls) -> None:
        super().__init__(Tasks())
        self._calls = calls
        self._pending: dict[trio.CancelScope, Renewal] = {}

    async def _revoke(self, lease_id: int) -> None:
        await self._calls.start_unary(_REVOKE, pb.LeaseRevokeRequest(ID=lease_id).SerializeToString())

    def _send(self, renewal: Renewal, *, is_stuck: bool) -> None:
        del is_stuck  # there is no other member to ask
        scope = trio.CancelScope()
        self._pending[scope] = renewal
        self.tasks.start_soon(self._renew, renewal, scope)

    def _close_unused(self) -> None:
        for scope, renewal in self._pending.items():
            if not self.is_useful(renewal):
                scope.cancel()

    async def _renew(self, renewal: Renewal, scope: trio.CancelScope) -> None:
        request = pb.LeaseKeepAliveRequest(ID=renewal.lease_id).SerializeToString()
        try:
            with scope:
                response = pb.LeaseKeepAliveResponse.FromString(await renew_once(self._calls, request))
                self.acknowledge(renewal, response.TTL)
        except ApiError:
            self.resend([renewal], _RETRY_S)
        finally:
            del self._pending[scope]
