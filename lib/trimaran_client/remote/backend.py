"""The backend for remote endpoints (trimaran_client.calls.backend.Backend).

Whatever depends on the meaning of a call is here, once: encoding, the read cache, and the check for a replaced store. The
bytes go by a route (route.py).
"""

from __future__ import annotations

from typing import Final, cast

import anyio

from trimaran.api import messages as pb
from trimaran_client.calls.backend import LEASE_KEEP_ALIVE, Backend, CallOptions, ResponseStream
from trimaran_client.data import wire
from trimaran_client.data.requests import Get, KeyLike, Op, WatchFrom, encode_key, is_linearizable, reads_only
from trimaran_client.data.values import KeyValue, LeaseGrant, OpResult
from trimaran_client.keys.expiring_rpc import ExpiringPut, ExpiringResult, send_expiring, send_expiring_without_loop
from trimaran_client.leases.renewals import Renewals, RenewedLease
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.closing import Lives
from trimaran_client.life.timeouts import limit_s
from trimaran_client.process.forking import Process
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import Channel, ChannelStream, Metadata
from trimaran_client.remote.renewals import renew_once
from trimaran_client.remote.reopening import Reopening
from trimaran_client.remote.route import Route
from trimaran_client.remote.watches import RemoteWatch, Watches

#: Never an ancestor: without a Reopening, the route refuses the calls of a forked child.
_NO_OWNER: Final = Process()


class RemoteBackend(Backend):
    """One view of a client's connections. `options` and `route` apply to all calls made through it."""

    def __init__(
        self,
        caller: RemoteCaller,
        watches: Watches,
        renewals: Renewals,
        options: CallOptions,
        reopening: Reopening | None = None,
        route: Route | None = None,
    ) -> None:
        self.reopening = reopening
        self._owner = reopening.owner if reopening else _NO_OWNER
        self.caller = caller
        self.route: Route = route or caller
        self._watches = watches
        self._renewals = renewals
        self.options = options

    @property
    def endpoints(self) -> tuple[str, ...]:
        return (self.reopening and tuple(self.reopening.endpoints)) or self.caller.balancer.endpoints

    @property
    def passed_over(self) -> dict[str, str]:
        return self.caller.balancer.passed_over

    @property
    def call_options(self) -> CallOptions:
        return self.options

    @property
    def generation(self) -> int:
        if self._owner.is_ancestor and self.reopening:
            return self.reopening.generation
        return self._watches.continuity.seen.generation

    @property
    def call_timeout_s(self) -> float | None:
        return self.options.timeout_s

    def find_outage(self) -> str:
        return self.caller.find_outage()

    @property
    def lives(self) -> Lives:
        return self.caller.lives

    def using(self, options: CallOptions) -> RemoteBackend:
        return RemoteBackend(self.caller, self._watches, self._renewals, options, self.reopening, self.route)

    def by(self, route: Route) -> RemoteBackend:
        """The same backend for a calling thread, which has its own route."""
        return RemoteBackend(self.caller, self._watches, self._renewals, self.options, None, route)

    async def _in_child(self) -> RemoteBackend:
        assert self.reopening is not None
        own = cast(RemoteBackend, (await self.reopening.client()).backend)
        if wanted := self.reopening.endpoints:
            own.caller.has_own_endpoints = True
            if tuple(wanted) != own.endpoints:
                own.caller.balancer.set_endpoints(wanted.values())
        return own.using(self.options)

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        if self._owner.is_ancestor:
            return await (await self._in_child()).call(path, request, endpoint=endpoint)
        if path == LEASE_KEEP_ALIVE:
            return await self.route.in_loop(renew_once, self.caller, request, self.options, endpoint)
        return await self.route.unary(path, request, self.options, endpoint=endpoint)

    async def stream(self, path: str, request: bytes, *, endpoint: str | None = None) -> ResponseStream:
        """Start a server-streaming call. Retries only until the first response: then the caller has part of it."""
        if self._owner.is_ancestor:
            return await (await self._in_child()).stream(path, request, endpoint=endpoint)

        async def begin(channel: Channel, metadata: Metadata, timeout_s: float | None) -> RemoteResponses:
            stream = await channel.open(path, metadata, timeout_s)
            try:
                await stream.send(request)
                stream.half_close()
                return RemoteResponses(stream, await _first(stream))
            except BaseException:
                stream.close()
                raise

        return await self.caller.attempt(path, begin, self.options, endpoint=endpoint)

    async def get(self, key: bytes) -> KeyValue | None:
        if self._owner.is_ancestor:
            return await (await self._in_child()).get(key)
        cache = self.caller.cache
        cached = cache.look_up(key) if cache else 0
        if not isinstance(cached, int):
            await self.route.checkpoint()
            return cached[1]
        seen = self._watches.continuity.seen
        bound = seen.revision
        response = await self.route.unary(wire.RANGE, wire.get_request(key), self.options, read_only=True)
        header = wire.header(response)
        if not seen.continues(header, bound):
            await self.route.in_loop(self._examine, header, bound, key)
        kv = wire.first_key_value(response)
        if cache:
            cache.keep(key, cached, kv)
        return kv

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        if self.route.is_in_loop:
            return await send_expiring(self.call, request)
        return await send_expiring_without_loop(self.call, request)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        if self._owner.is_ancestor:
            return await (await self._in_child()).do(op, endpoint=endpoint)
        path, body = wire.encode(op)
        read_only = reads_only(op)
        # A proxy may have cached a read that is not linearizable before a restore, so its header shows nothing.
        # Neither does that of a transaction without writes, which a proxy may answer from such reads.
        if isinstance(op, Get):
            is_current, key_read, bytes_max = is_linearizable(op), op.key, op.response_bytes_max
        else:
            is_current, key_read, bytes_max = not read_only, None, 0
        seen = self._watches.continuity.seen
        bound = seen.revision
        response = await self.route.unary(
            path, body, self.options, read_only=read_only, endpoint=endpoint, response_bytes_max=bytes_max
        )
        if is_current and endpoint is None:  # a given endpoint may belong to any cluster
            header = wire.header(response)
            if not seen.continues(header, bound):
                try:
                    await self.route.in_loop(self._examine, header, bound, key_read)
                except ClientClosed:
                    if read_only:  # for a write, that error would say that it was not applied
                        raise
        return wire.decode(op, response)

    async def _examine(self, header: pb.ResponseHeader, bound: int, key_read: KeyLike | None) -> None:
        """Decide whether a suspicious header means that the store was replaced.

        etcd's leasing proxy repeats an old header for a single key, so a range read must confirm a lower revision.
        """
        continuity = self._watches.continuity
        if continuity.is_foreign(header):
            await self._check_endpoints(was_written=key_read is None)
        if header.revision < bound and key_read is not None:
            request = Get(key_read, encode_key(key_read) + b"\0", count_only=True)
            header = wire.header(await self.caller.unary(*wire.encode(request), self.options))
        continuity.note(header, bound)

    async def _check_endpoints(self, *, was_written: bool) -> None:
        """Raise MixedClusters if the endpoints' clusters differ. After a timeout, the check runs on for later calls."""
        self.caller.check()
        with anyio.move_on_after(limit_s(self.options.timeout_s)):
            await self.caller.cluster_check.run(was_written=was_written)

    async def watch(self, request: WatchFrom) -> RemoteWatch:
        if self._owner.is_ancestor:
            return await (await self._in_child()).watch(request)
        return await self._watches.begin(request)

    async def lease_hold(self, grant: LeaseGrant) -> RenewedLease:
        """Start renewing the lease. This is not a checkpoint, so that a cancellation cannot leave a new lease unrenewed."""
        if self._owner.is_ancestor:
            return await (await self._in_child()).lease_hold(grant)
        return self._renewals.hold(grant)


class RemoteResponses:
    """The responses of one call (backend.ResponseStream). The first has already arrived; None if there is none."""

    def __init__(self, stream: ChannelStream, first: bytes | None) -> None:
        self._stream = stream
        self._first = first

    async def receive(self) -> bytes:
        first, self._first = self._first, None
        return await self._stream.receive() if first is None else first

    async def close(self) -> None:
        self._stream.close()


async def _first(stream: ChannelStream) -> bytes | None:
    try:
        return await stream.receive()
    except anyio.EndOfStream:
        return None  # the next receive raises it again
