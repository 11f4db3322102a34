"""The backend for remote endpoints (trimaran_client.backend.Backend): encodes values, sends them, decodes results."""

from __future__ import annotations

from typing import cast

import anyio
import anyio.lowlevel

from trimaran_client import wire
from trimaran_client.backend import LEASE_KEEP_ALIVE, Backend, CallOptions, ResponseStream
from trimaran_client.detached import DetachedCalls
from trimaran_client.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
    send_expiring,
)
from trimaran_client.forking import Process
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import Channel, ChannelStream, Metadata
from trimaran_client.remote.renewals import renew_once
from trimaran_client.remote.reopening import Reopening
from trimaran_client.remote.watches import RemoteWatch, Watches
from trimaran_client.renewals import Renewals, RenewedLease
from trimaran_client.requests import Get, KeyLike, Op, WatchFrom, encode_key, is_linearizable, reads_only
from trimaran_client.timeouts import limit_s
from trimaran_client.values import KeyValue, LeaseGrant, OpResult


class RemoteBackend(Backend):
    """One view of a client's connections. `options` apply to all calls made through it."""

    def __init__(
        self,
        caller: RemoteCaller,
        watches: Watches,
        renewals: Renewals,
        options: CallOptions,
        reopening: Reopening | None = None,
    ) -> None:
        self.reopening = reopening
        self._owner = reopening.owner if reopening else Process()
        self.caller = caller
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
        return self._watches.continuity.generation

    @property
    def call_timeout_s(self) -> float | None:
        return self.options.timeout_s

    def find_outage(self) -> str:
        return self.caller.find_outage()

    @property
    def detached_calls(self) -> DetachedCalls:
        return self.caller.detached_calls

    def using(self, options: CallOptions) -> RemoteBackend:
        return RemoteBackend(self.caller, self._watches, self._renewals, options, self.reopening)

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
            return await renew_once(self.caller, request, self.options, endpoint)
        return await self.caller.unary(path, request, self.options, endpoint=endpoint)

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
        if not isinstance(found := cache.look_up(key) if cache else 0, int):
            self.caller.check()
            await anyio.lowlevel.checkpoint()
            return found[1]
        bound = self._watches.continuity.revision
        response = await self.caller.unary(wire.RANGE, wire.get_request(key), self.options)
        await self._note(response, bound, key)
        kv = wire.first_key_value(response)
        if cache:
            cache.keep(key, found, kv)
        return kv

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        return await send_expiring(self.call, request)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        if self._owner.is_ancestor:
            return await (await self._in_child()).do(op, endpoint=endpoint)
        path, body = wire.encode(op)
        bytes_max = op.response_bytes_max if isinstance(op, Get) else 0
        bound = self._watches.continuity.revision
        response = await self.caller.unary(
            path, body, self.options, read_only=reads_only(op), endpoint=endpoint, response_bytes_max=bytes_max
        )
        # A given endpoint may belong to any cluster, and a proxy may have cached other reads before a restore.
        if endpoint is None and (is_linearizable(op) if isinstance(op, Get) else not reads_only(op)):
            await self._note(response, bound, op.key if isinstance(op, Get) else None)
        return wire.decode(op, response)

    async def _note(self, response: bytes, bound: int, key_read: KeyLike | None) -> None:
        """Check a response for signs that the store was replaced.

        etcd's leasing proxy repeats an old header for a single key, so a range read must confirm a lower revision.
        """
        continuity, header = self._watches.continuity, wire.header(response)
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
