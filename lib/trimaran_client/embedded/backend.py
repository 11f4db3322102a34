"""The backend for an embedded node. It uses no socket.

Its calls go through the member's own methods, so that checks, plugins and errors are the same as for remote clients. The
stored roles allow the embedding program everything.

Everything runs in the node's trio thread; calls.py tracks the running calls.
"""

from __future__ import annotations

from collections.abc import Coroutine, Mapping
from types import MappingProxyType
from typing import Any, Final, TypeVar

from trimaran.api.call import Method
from trimaran.api.errors import ApiError
from trimaran.runtime.interface import Node
from trimaran_client.calls.backend import LEASE_KEEP_ALIVE, Backend, CallOptions, Stage
from trimaran_client.data.requests import WatchFrom
from trimaran_client.data.values import LeaseGrant
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.embedded.deadlines import bounded
from trimaran_client.embedded.encoding import NodeBackend, check_endpoint
from trimaran_client.embedded.hold import EmbeddedRenewals, renew_once
from trimaran_client.embedded.responses import EmbeddedResponses
from trimaran_client.embedded.task_calls import NO_METADATA, LocalStreamCall
from trimaran_client.embedded.tracing import followed
from trimaran_client.embedded.watch import EmbeddedWatch, open_watch
from trimaran_client.leases.renewals import RenewedLease
from trimaran_client.life.closing import Lives

T = TypeVar("T")

#: With this metadata, the member's services reject a call if there is no leader; etcd's clients send the same.
_LEADER_METADATA: Final[Mapping[str, str]] = MappingProxyType({"hasleader": "true"})


class EmbeddedBackend(NodeBackend):
    """The backend for a node in this process; trimaran_client.calls.backend.Backend describes the methods.

    A call that is cancelled before it starts has no effect; later, a write continues and may take effect.
    Reads do not wait; every 64th read lets other tasks run.
    """

    def __init__(self, calls: EmbeddedCalls, *, require_leader: bool = False) -> None:
        self.calls = calls
        self.metadata = _LEADER_METADATA if require_leader else NO_METADATA

    @classmethod
    def of(cls, node: Node) -> EmbeddedBackend:
        return cls(EmbeddedCalls(node))

    def close(self, error: ApiError) -> None:
        """The node has stopped: fail the running calls of all views with `error`, and reject new ones."""
        self.calls.close(error)

    @property
    def endpoints(self) -> tuple[str, ...]:
        return ()

    @property
    def call_options(self) -> CallOptions:
        return CallOptions(require_leader=self.metadata is _LEADER_METADATA)

    @property
    def lives(self) -> Lives:
        return self.calls.lives

    def using(self, options: CallOptions) -> Backend:
        return bounded(self.with_options(options), options, self.calls)

    def with_options(self, options: CallOptions) -> EmbeddedBackend:
        """Like `using`, without the timeout, which a caller in another thread applies itself."""
        return EmbeddedBackend(self.calls, require_leader=options.require_leader)

    async def staged(self, call: Coroutine[Any, Any, T], stages: list[Stage]) -> T:
        traces = self.calls.follow()
        trace = traces.begin()
        try:
            return await followed(traces, trace, call)
        finally:
            trace.leave()
            stages += trace.stages

    # -- any call

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        check_endpoint(endpoint)
        if path == LEASE_KEEP_ALIVE:
            return await renew_once(self.calls, request, self.metadata)
        self.unary_method(path)
        return await self.calls.unary(path, request, self.metadata)

    def unary_method(self, path: str) -> Method:
        """Look up a unary RPC, in any thread. Raises ValueError for a stream, StatusError for an unknown path."""
        method = self.calls.method(path)
        if method.client_streaming or method.server_streaming:
            raise ValueError(
                f"{path} is a streaming RPC: use `stream` for server streaming, or the watch and lease methods"
            )
        return method

    async def stream(self, path: str, request: bytes, *, endpoint: str | None = None) -> EmbeddedResponses:
        check_endpoint(endpoint)
        method = self.calls.method(path)
        if method.client_streaming or not method.server_streaming:
            raise ValueError(f"{path} is not a server-streaming RPC: use `call`, or the watch and lease methods")
        await self.calls.maybe_yield()
        call = LocalStreamCall(path, self.metadata)
        self.calls.open.add(call)
        method.start(call, request)
        return EmbeddedResponses(self.calls, call)

    def unary(self, path: str, request: bytes) -> Coroutine[Any, Any, bytes]:
        return self.calls.unary(path, request, self.metadata)

    def write(self, path: str, request: bytes) -> Coroutine[Any, Any, bytes]:
        return self.calls.write(path, request, self.metadata)

    # -- watches

    async def watch(self, request: WatchFrom) -> EmbeddedWatch:
        return await open_watch(self.calls, request, self.metadata)

    # -- leases

    async def lease_hold(self, grant: LeaseGrant) -> RenewedLease:
        """Start renewing the lease. This is not a checkpoint, so that a cancellation cannot leave a new lease unrenewed."""
        self.calls.check_open()
        self.calls.renewals = self.calls.renewals or EmbeddedRenewals(self.calls)
        return self.calls.renewals.hold(grant)
