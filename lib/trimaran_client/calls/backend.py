"""The interface between a client and its server: an embedded node in this thread or another, or a remote endpoint.

Arguments and results are typed values; errors are subclasses of `trimaran.api.errors.ApiError`, one for each error of
etcd. Cancelling a call ends the wait, not the request: a write may still take effect. This module uses no async
library, so `Client` does not depend on one.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Final, Protocol, Self, SupportsIndex, TypeAlias, TypeVar, cast

from google.protobuf.message import Message

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.data import wire
from trimaran_client.data.durations import seconds
from trimaran_client.data.requests import Delete, Get, Op, Put, Txn, WatchFrom, checked_lease
from trimaran_client.data.values import (
    DeleteResult,
    KeyValue,
    LeaseGrant,
    LeaseInfo,
    OpResult,
    PutResult,
    RangePage,
    TxnResult,
    WatchBatch,
)

if TYPE_CHECKING:
    from trimaran_client.life.closing import Lives

T = TypeVar("T")

_LEASE: Final = "/etcdserverpb.Lease/"
LEASE_KEEP_ALIVE: Final = _LEASE + "LeaseKeepAlive"

#: Additional metadata for the calls of this task. An embedded node ignores it.
CALL_METADATA: ContextVar[tuple[tuple[str, str], ...]] = ContextVar("CALL_METADATA", default=())
#: A stage of a call inside a node: its name, its start and its end, in nanoseconds since 1970.
Stage: TypeAlias = tuple[str, int, int]


@dataclass(frozen=True, slots=True)
class CallOptions:
    """Options for all calls that are made through a backend.

    A call that takes longer than `timeout_s` raises DeadlineExceeded; None means no timeout. The timeout includes
    retries. It does not apply to watches or kept-alive leases. With `require_leader`, calls and watches fail
    immediately with NoLeader if their member has no leader.
    """

    timeout_s: float | None = None
    require_leader: bool = False

    def changed(
        self, timeout_s: float | timedelta | EllipsisType | None, require_leader: bool | None = None
    ) -> CallOptions:
        """A copy with the arguments of `Client.using`."""
        timeout_s = self.timeout_s if timeout_s is ... else seconds(timeout_s)
        if timeout_s is not None and not timeout_s > 0:
            raise ValueError(f"timeout_s={timeout_s}: must be positive, or None for no timeout")
        return CallOptions(timeout_s, self.require_leader if require_leader is None else require_leader)


class ResponseStream(Protocol):
    """The responses of a call that returns several."""

    async def receive(self) -> bytes:
        """The next message. Raises anyio.EndOfStream after the last one, ApiError if the stream failed."""
        ...

    async def close(self) -> None:
        """Stop the stream. Not a checkpoint if the node runs in this thread."""
        ...


class WatchStream(Protocol):
    """An open watch."""

    #: The store's revision when the watch was created. With start_revision 0, all events have higher revisions.
    created_revision: int

    async def receive(self) -> WatchBatch:
        """The next batch. Raises WatchCompacted, or the ApiError that ended the stream. Cancelling it loses nothing."""
        ...

    async def request_progress(self) -> None:
        """Ask for a batch without events, which arrives when all events up to its revision are delivered."""
        ...

    async def close(self) -> None:
        """End the watch. Not a checkpoint if the node runs in this thread."""
        ...


class LeaseHold(Protocol):
    """A lease that is renewed until `stop`."""

    @property
    def lost(self) -> bool:
        """Whether the lease is known to be gone, or was not renewed within its TTL. Reads the clock."""
        ...

    @property
    def ends_at(self) -> float:
        """When it is lost without another renewal, by `lease_expiry.now`."""
        ...

    async def wait_lost(self) -> None: ...

    async def stop(self, *, revoke: bool) -> None:
        """Stop renewing the lease. With `revoke`, also revoke it, unless it is lost. Can be repeated."""
        ...


class Backend(Protocol):
    """Subclasses implement the first seven methods. The others use these, and can be overridden with faster ones."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs that calls are sent to; empty for an embedded node."""
        ...

    def using(self, options: CallOptions) -> Backend:
        """A backend with the same connections, and these options instead of the current ones."""
        ...

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        """Call any RPC with one request and one response, both encoded.

        `path` is like "/etcdserverpb.Cluster/MemberList". `endpoint` selects the member: one of `endpoints`, or any
        other URL. With None, the backend chooses. An embedded node raises ValueError if it is given. The stream
        LeaseKeepAlive can be called this way too.
        """
        ...

    async def stream(self, path: str, request: bytes, *, endpoint: str | None = None) -> ResponseStream:
        """Call an RPC with one request and many responses (Snapshot, RangeStream). It has started when this returns."""
        ...

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        """Run an operation on keys. A Get returns a RangePage, a Put a PutResult, and so on.

        `endpoint` as for `call`.
        """
        ...

    async def watch(self, request: WatchFrom) -> WatchStream:
        """Start a watch. It is active when this returns."""
        ...

    async def lease_hold(self, grant: LeaseGrant) -> LeaseHold:
        """Renew the lease until `stop`, each time after a third of its TTL."""
        ...

    @property
    def passed_over(self) -> dict[str, str]:
        """The endpoints that calls avoid at the moment, as {URL: reason}."""
        return {}

    @property
    def call_options(self) -> CallOptions:
        """The backend's current options. `Client.using` keeps those that it is not given."""
        return CallOptions(self.call_timeout_s)

    @property
    def generation(self) -> int:
        """How often the store was found to be restored or replaced. Revisions are comparable only within a generation."""
        return 0

    @property
    def call_timeout_s(self) -> float | None:
        """The `timeout_s` of its options, for calls that make several requests."""
        return None

    def find_outage(self) -> str:
        """Why the store does not serve, if the client can tell; otherwise ""."""
        return ""

    @property
    def lives(self) -> Lives | None:
        """What closing the client waits for; None if it waits for nothing."""
        return None

    async def staged(self, call: Coroutine[Any, Any, T], stages: list[Stage]) -> T:
        """Await a call made through this backend.

        If the node is in this process, add the call's stages in it to `stages`.
        """
        del stages
        return await call

    # -- keys

    async def get(self, key: bytes) -> KeyValue | None:
        """The newest value of one key, linearizable. A separate method because it is the most frequent call."""
        page = await self.range(Get(key))
        return page.kvs[0] if page.kvs else None

    async def range(self, request: Get) -> RangePage:
        return cast(RangePage, await self.do(request))

    async def put(self, request: Put) -> PutResult:
        return cast(PutResult, await self.do(request))

    async def delete(self, request: Delete) -> DeleteResult:
        return cast(DeleteResult, await self.do(request))

    async def txn(self, request: Txn) -> TxnResult:
        return cast(TxnResult, await self.do(request))

    async def compact(self, revision: int, *, physical: bool) -> int:
        """Delete the history before `revision`. With `physical`, wait until the space is reclaimed.

        Returns the store's revision.
        """
        request = pb.CompactionRequest(revision=revision, physical=physical)
        response = await self.call("/etcdserverpb.KV/Compact", request.SerializeToString())
        return pb.CompactionResponse.FromString(response).header.revision

    # -- leases

    async def lease_grant(self, ttl_s: int, lease_id: int) -> LeaseGrant:
        request = pb.LeaseGrantRequest(TTL=_checked_ttl(ttl_s), ID=checked_lease(lease_id))
        response = pb.LeaseGrantResponse.FromString(await self.call(_LEASE + "LeaseGrant", request.SerializeToString()))
        if response.error:
            raise errors.from_status(int(errors.StatusCode.UNKNOWN), response.error)
        return LeaseGrant(response.ID, response.TTL)

    async def lease_revoke(self, lease_id: int) -> None:
        await self.call(_LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=checked_lease(lease_id)).SerializeToString())

    async def lease_renew(self, lease_id: int) -> int:
        """Renew the lease once; returns its remaining seconds. Raises LeaseNotFound."""
        response = await self.call(
            LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=checked_lease(lease_id)).SerializeToString()
        )
        ttl_s = pb.LeaseKeepAliveResponse.FromString(response).TTL
        if ttl_s <= 0:
            raise errors.LeaseNotFound
        return ttl_s

    async def lease_time_to_live(self, lease_id: int, *, keys: bool) -> LeaseInfo:
        request = pb.LeaseTimeToLiveRequest(ID=checked_lease(lease_id), keys=keys)
        data = await self.call(_LEASE + "LeaseTimeToLive", request.SerializeToString())
        return wire.lease_info(pb.LeaseTimeToLiveResponse.FromString(data))

    async def leases(self) -> tuple[int, ...]:
        response = await self.call(_LEASE + "LeaseLeases", b"")
        return tuple([lease.ID for lease in pb.LeaseLeasesResponse.FromString(response).leases])


class View(Backend):
    """Delegates everything to the backend `inner`. Subclasses override the methods that they change.

    Raw calls (`call`, `stream`) are always passed on unchanged, because views work on typed requests.
    """

    def __init__(self, inner: Backend) -> None:
        self.inner = inner

    def over(self, inner: Backend) -> Self:
        """The same view of another backend; both share the view's state."""
        return type(self)(inner)

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self.inner.endpoints

    @property
    def passed_over(self) -> dict[str, str]:
        return self.inner.passed_over

    @property
    def call_options(self) -> CallOptions:
        return self.inner.call_options

    @property
    def generation(self) -> int:
        return self.inner.generation

    @property
    def call_timeout_s(self) -> float | None:
        return self.inner.call_timeout_s

    def find_outage(self) -> str:
        return self.inner.find_outage()

    @property
    def lives(self) -> Lives | None:
        return self.inner.lives

    def using(self, options: CallOptions) -> Backend:
        return self.over(self.inner.using(options))

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        return await self.inner.call(path, request, endpoint=endpoint)

    async def stream(self, path: str, request: bytes, *, endpoint: str | None = None) -> ResponseStream:
        return await self.inner.stream(path, request, endpoint=endpoint)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        return await self.inner.do(op, endpoint=endpoint)

    async def watch(self, request: WatchFrom) -> WatchStream:
        return await self.inner.watch(request)

    async def lease_hold(self, grant: LeaseGrant) -> LeaseHold:
        return await self.inner.lease_hold(grant)

    async def staged(self, call: Coroutine[Any, Any, T], stages: list[Stage]) -> T:
        return await self.inner.staged(call, stages)


class MappedWatch:
    """The WatchStream of a view, which passes each batch through `convert`."""

    def __init__(self, convert: Callable[[WatchBatch], WatchBatch], stream: WatchStream) -> None:
        self.created_revision = stream.created_revision
        self.request_progress = stream.request_progress
        self.close = stream.close
        self._convert = convert
        self._stream = stream

    async def receive(self) -> WatchBatch:
        return self._convert(await self._stream.receive())


class ServiceCalls:
    """The base of a class for the RPCs whose paths begin with `_SERVICE`."""

    _SERVICE: str

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def _call(self, method: str, request: Message, endpoint: str | None = None) -> bytes:
        return await self._backend.call(self._SERVICE + method, request.SerializeToString(), endpoint=endpoint)


def _checked_ttl(ttl_s: object) -> int:
    if isinstance(ttl_s, int | SupportsIndex):
        return int(ttl_s)
    raise TypeError(f"ttl_s must be a number of seconds, got {ttl_s!r}")
