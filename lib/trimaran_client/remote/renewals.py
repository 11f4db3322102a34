"""Carries a client's renewals (../leases/renewals.py) to the servers: normally all over one stream, the main one.

If a renewal gets no response, the next is also sent over a second stream: to another endpoint, or else over a new
connection to the same. The stream that responds first becomes the main one.

Invariant: a stream stays open while one of its renewals can still extend a lease, even if its connection fails a PING.
"""

from __future__ import annotations

from collections import deque

import anyio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_client.calls.backend import LEASE_KEEP_ALIVE, CallOptions
from trimaran_client.leases.renewals import Renewal, Renewals
from trimaran_client.remote.balancer import Subchannel
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import Channel, ChannelStream, Metadata
from trimaran_client.remote.failures import ConnectionLost
from trimaran_client.remote.retrying import STALE_TOKEN, retry_backoff

_REVOKE = "/etcdserverpb.Lease/LeaseRevoke"


async def renew_once(caller: RemoteCaller, request: bytes, options: CallOptions, endpoint: str | None) -> bytes:
    """Send one LeaseKeepAliveRequest and return the response. Raises ApiError."""

    async def ask(channel: Channel, metadata: Metadata, timeout_s: float | None) -> bytes:
        stream = await channel.open(LEASE_KEEP_ALIVE, metadata, timeout_s)
        try:
            await stream.send(request)  # without closing our side, because etcd's proxy would then drop the response
            return await stream.receive()
        except anyio.EndOfStream:
            raise ConnectionLost(channel.endpoint.url, "the server ended the stream") from None
        finally:
            stream.close()

    return await caller.attempt(LEASE_KEEP_ALIVE, ask, options, endpoint=endpoint)


class _RenewalStream:
    """One stream, from its opening until it fails or is closed. `sub` and `stream` are None at first."""

    def __init__(self) -> None:
        self.scope = anyio.CancelScope()
        self.sub: Subchannel | None = None
        self.stream: ChannelStream | None = None
        #: The renewals without a response, by lease, oldest first.
        self.pending: dict[int, deque[Renewal]] = {}

    @property
    def newest(self) -> list[Renewal]:
        """The last pending renewal of each lease."""
        return [renewals[-1] for renewals in self.pending.values()]

    def send(self, renewal: Renewal) -> None:
        if self.stream is None:
            self.pending[renewal.lease_id] = deque([renewal])
        else:
            self.pending.setdefault(renewal.lease_id, deque()).append(renewal)
            self.stream.send_now(pb.LeaseKeepAliveRequest(ID=renewal.lease_id).SerializeToString())

    def begin(self, stream: ChannelStream) -> None:
        waiting, self.pending, self.stream = self.newest, {}, stream
        for renewal in waiting:
            self.send(renewal)

    def take_pending(self, lease_id: int) -> Renewal | None:
        renewals = self.pending.get(lease_id)
        if renewals is not None and len(renewals) == 1:
            del self.pending[lease_id]
        return renewals.popleft() if renewals else None


class RemoteRenewals(Renewals):
    def __init__(self, caller: RemoteCaller) -> None:
        super().__init__(caller.tasks)
        self._caller = caller
        self._backoff = retry_backoff(caller.random)
        self._streams: list[_RenewalStream] = []
        self._main: _RenewalStream | None = None
        self._second: _RenewalStream | None = None

    async def _revoke(self, lease_id: int) -> None:
        await self._caller.unary(_REVOKE, pb.LeaseRevokeRequest(ID=lease_id).SerializeToString())

    def _send(self, renewal: Renewal, *, is_stuck: bool) -> None:
        main = self._usable_main()
        if is_stuck and renewal.lease_id in main.pending:
            if self._second is None or renewal.lease_id in self._second.pending:
                self._second = self._open(is_second=True)
            self._second.send(renewal)
        main.send(renewal)

    def _usable_main(self) -> _RenewalStream:
        if self._main is None or self._should_move(self._main):
            self._main = self._open(is_second=False)
        return self._main

    def _close_unused(self) -> None:
        if not self.is_idle:
            self._usable_main()  # in advance, because a network that has become slow may allow no new connection
        for each in list(self._streams):
            if self.is_idle or (each is not self._main and not any(map(self.is_useful, each.newest))):
                self._close(each)

    def _should_move(self, main: _RenewalStream) -> bool:
        """Whether its member is skipped or its connection is retired, and there is an alternative."""
        if main.sub is None or main.stream is None:
            return False
        if main.stream.is_retired and main.sub.channel.connected:
            return True
        return (main.sub.left.is_set() or main.stream.is_retired) and self._caller.balancer.has_better_than(main.sub)

    def _open(self, *, is_second: bool) -> _RenewalStream:
        opened = _RenewalStream()
        self._streams.append(opened)
        self.tasks.start_soon(self._run_stream, opened, is_second)
        return opened

    def _close(self, closed: _RenewalStream) -> None:
        closed.scope.cancel()
        if closed in self._streams:
            self._streams.remove(closed)
        if closed is self._main:
            self._main = None
        if closed is self._second:
            self._second = None

    async def _run_stream(self, own: _RenewalStream, is_second: bool) -> None:
        with own.scope:
            try:
                if self._caller.tokens.missing:
                    await self._caller.renew_token("")
                await self._use_endpoint(own, is_second)
            except ApiError:
                self.resend(own.newest, self._backoff.next_wait())
        self._close(own)

    async def _use_endpoint(self, own: _RenewalStream, is_second: bool) -> None:
        """Raises the ApiError that ends the stream."""
        balancer, tokens = self._caller.balancer, self._caller.tokens
        used = [each.sub for each in self._streams if each.sub is not None] if is_second else []
        sub = own.sub = await balancer.pick(used)
        channel = sub.channel.spare() if sub in used else sub.channel
        token = tokens.current
        try:
            stream = await channel.open(LEASE_KEEP_ALIVE, self._caller.metadata(require_leader=False))
            try:
                stream.survive_ping_timeout()
                own.begin(stream)
                while True:
                    self._on_response(own, pb.LeaseKeepAliveResponse.FromString(await stream.receive()))
            finally:
                stream.close()
        except anyio.EndOfStream:
            raise ConnectionLost(sub.endpoint.url, "the server ended the stream") from None
        except ApiError as error:
            if channel is sub.channel:
                balancer.report(sub, error)
            if isinstance(error, STALE_TOKEN) and tokens.has_user and tokens.current == token:
                await self._caller.renew_token_at(channel)
            raise
        finally:
            if channel is not sub.channel:
                channel.close()

    def _on_response(self, own: _RenewalStream, response: pb.LeaseKeepAliveResponse) -> None:
        renewal = own.take_pending(response.ID)
        if renewal is None:
            return
        self._backoff.reset()
        if own is not self._main and self.is_useful(renewal) and not self._should_move(own):
            if self._main is not None and self._main.sub is not None:
                self._caller.balancer.report(self._main.sub, errors.DeadlineExceeded())
            self._main, self._second = own, None
        self.acknowledge(renewal, response.TTL)
