"""Renews all of a client's leases over one stream, across lost connections and member failures.

Decides when each lease is renewed, and when it counts as lost: when a server says that it does not exist, or when its
TTL has passed since the last acknowledged renewal was *sent*. While there are leases there are two tasks: the stream's,
and one that sleeps until the next renewal.

Invariants: the holder considers a lease lost no later than the servers do, because their time starts when the renewal
arrives, and ours when it is sent. After `stop`, a lease is not renewed.
"""

from __future__ import annotations

import anyio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_client.backend import LEASE_KEEP_ALIVE, CallOptions
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import Channel, Metadata
from trimaran_client.remote.failures import ConnectionLost
from trimaran_client.remote.persistent_stream import PersistentStream
from trimaran_client.values import LeaseGrant

_REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
#: A lease is renewed this many times during its TTL, as in etcd's clients.
_RENEWALS_PER_TTL = 3
#: A renewal that is unacknowledged after this fraction of the TTL, or after this long, goes to another member.
_PATIENCE_PER_TTL = 6
_PATIENCE_MAX_S = 5.0
#: How long closing a client waits for running revocations.
_FINISH_S = 1.0
#: The minimum time between checks: with ten thousand leases, each check takes a few milliseconds.
_TICK_S = 0.05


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


class RemoteHold:
    """A lease that is renewed (backend.LeaseHold)."""

    def __init__(self, renewals: Renewals, grant: LeaseGrant, now: float) -> None:
        self.grant = grant
        self.asked_at: float | None = None
        self.ends_at = now + grant.ttl_s
        self.due_at = now + grant.ttl_s / _RENEWALS_PER_TTL
        self._renewals = renewals
        self._lost = anyio.Event()

    @property
    def lost(self) -> bool:
        """Also checks the clock, so that a process that was paused for longer than the TTL notices immediately."""
        return self._lost.is_set() or anyio.current_time() >= self.ends_at

    async def wait_lost(self) -> None:
        await self._lost.wait()

    async def stop(self, *, revoke: bool) -> None:
        """Stop renewing the lease. With `revoke`, it is revoked even if this call is cancelled."""
        self._renewals.forget(self)
        if revoke and not self.lost:
            await self._renewals.revoke(self.grant.id)

    # -- for Renewals

    def asked(self, now: float) -> None:
        if self.asked_at is None:
            self.asked_at = now
        self.due_at = now + min(self.grant.ttl_s / _PATIENCE_PER_TTL, _PATIENCE_MAX_S)

    def acknowledge(self, ttl_s: int, now: float) -> None:
        asked_at = now if self.asked_at is None else self.asked_at
        self.asked_at = None
        if ttl_s <= 0:
            self.lose()
            return
        self.ends_at = max(self.ends_at, asked_at + ttl_s)
        self.due_at = now + ttl_s / _RENEWALS_PER_TTL

    def lose(self) -> None:
        self._lost.set()


class Renewals:
    """The leases that one client keeps alive."""

    def __init__(self, caller: RemoteCaller) -> None:
        self._caller = caller
        self._stream = PersistentStream(caller, LEASE_KEEP_ALIVE, self, require_leader=False)
        self._holds: dict[int, RemoteHold] = {}
        self._changed = anyio.Event()
        self._timing = False
        self._revoking: set[anyio.Event] = set()

    def hold(self, grant: LeaseGrant) -> RemoteHold:
        hold = RemoteHold(self, grant, anyio.current_time())
        self._holds[grant.id] = hold
        self._stream.start()
        if not self._timing:
            self._timing = True
            self._caller.tasks.start_soon(self._run_timer)
        self._changed.set()
        return hold

    def forget(self, hold: RemoteHold) -> None:
        if self._holds.get(hold.grant.id) is hold:
            del self._holds[hold.grant.id]
            self._changed.set()
            self._stream.look()

    async def revoke(self, lease_id: int) -> None:
        """Raises ApiError. Continues even if cancelled."""
        done = anyio.Event()
        self._revoking.add(done)
        failure: list[ApiError] = []

        async def ask() -> None:
            try:
                request = pb.LeaseRevokeRequest(ID=lease_id).SerializeToString()
                await self._caller.unary(_REVOKE, request, CallOptions(timeout_s=self._caller.unreachable_after_s))
            except ApiError as error:
                failure.append(error)
            finally:
                self._revoking.discard(done)
                done.set()

        self._caller.tasks.start_soon(ask)
        await done.wait()
        if failure:
            raise failure[0]

    async def finish(self) -> None:
        """Called before the client closes: wait a limited time for revocations whose callers were cancelled."""
        with anyio.move_on_after(_FINISH_S, shield=True):
            for done in list(self._revoking):
                await done.wait()

    # -- for the stream

    @property
    def wanted(self) -> bool:
        return bool(self._holds)

    def on_open(self) -> None:
        """Resend the renewals that were not acknowledged on the previous stream."""
        now = anyio.current_time()
        for hold in self._holds.values():
            if hold.asked_at is not None:
                self._ask(hold, now)

    def on_message(self, message: bytes) -> None:
        response = pb.LeaseKeepAliveResponse.FromString(message)
        hold = self._holds.get(response.ID)
        if hold is not None:
            hold.acknowledge(response.TTL, anyio.current_time())
            if hold.lost:
                self.forget(hold)

    def on_failed(self, error: ApiError) -> None:
        """This client can no longer renew leases; they expire."""

    def _ask(self, hold: RemoteHold, now: float) -> None:
        hold.asked(now)
        self._stream.send(pb.LeaseKeepAliveRequest(ID=hold.grant.id).SerializeToString())

    async def _run_timer(self) -> None:
        try:
            while self._holds:
                now = anyio.current_time()
                overdue = False
                for hold in list(self._holds.values()):
                    if now >= hold.ends_at:
                        hold.lose()
                        self.forget(hold)
                    elif now >= hold.due_at:
                        overdue = overdue or hold.asked_at is not None
                        self._ask(hold, now)
                if overdue:  # `on_open` resends them on the next stream
                    self._stream.leave(errors.Timeout("a lease renewal timed out"))
                await self._sleep(now)
        finally:
            self._timing = False

    async def _sleep(self, now: float) -> None:
        """Sleep until the next renewal, or until a lease is added."""
        self._changed = anyio.Event()
        next_at = min((min(hold.due_at, hold.ends_at) for hold in self._holds.values()), default=now)
        with anyio.move_on_after(max(next_at - now, _TICK_S)):
            await self._changed.wait()

    def close(self) -> None:
        """The client is closed: stop all renewals, and notify the holders."""
        for hold in list(self._holds.values()):
            hold.lose()
            self.forget(hold)
