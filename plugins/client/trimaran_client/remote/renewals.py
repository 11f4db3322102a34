"""Renews all of a client's leases over one stream, across lost connections and member failures.

Decides when each lease is renewed. It is lost when a server says that it does not exist, or when its time has passed
(lease_expiry.py, whose clock is used here). While there are leases there are two tasks: the stream's, and one that
sleeps until the next renewal.

Invariant: after `stop`, a lease is not renewed.
"""

from __future__ import annotations

import anyio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_client import lease_expiry
from trimaran_client.backend import LEASE_KEEP_ALIVE, CallOptions
from trimaran_client.lease_expiry import Expiry
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import Channel, Metadata
from trimaran_client.remote.failures import ConnectionLost
from trimaran_client.remote.persistent_stream import PersistentStream
from trimaran_client.values import LeaseGrant

_REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
#: A renewal that is unacknowledged after this fraction of the TTL, or after this long, goes to another member.
_PATIENCE_PER_TTL = 6
_PATIENCE_MAX_S = 5.0
#: How long closing a client waits for running revocations.
_FINISH_S = 1.0
#: The minimum time between checks: with ten thousand leases, each check takes a few milliseconds.
_TICK_S = 0.05
#: The maximum, because the loop's clock stops while the machine is suspended.
_SLEEP_MAX_S = 1.0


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

    def __init__(self, renewals: Renewals, grant: LeaseGrant) -> None:
        self.grant = grant
        self.expiry = Expiry.of(grant)
        self.is_renewing = False
        self.due_at = self.expiry.renewal_due_at(grant.ttl_s)
        self._renewals = renewals
        self._lost = anyio.Event()

    @property
    def lost(self) -> bool:
        return self.expiry.has_passed

    async def wait_lost(self) -> None:
        await self._lost.wait()

    async def stop(self, *, revoke: bool) -> None:
        """Stop renewing the lease. With `revoke`, it is revoked even if this call is cancelled."""
        self._renewals.forget(self)
        if revoke and not self.lost:
            await self._renewals.revoke(self.grant.id)

    # -- for Renewals

    def asked(self, now: float) -> None:
        self.is_renewing = True
        self.due_at = now + min(self.grant.ttl_s / _PATIENCE_PER_TTL, _PATIENCE_MAX_S)

    def acknowledge(self, sent_at: float, ttl_s: int) -> None:
        self.is_renewing = False
        self.expiry.extend(sent_at, ttl_s)
        self.due_at = self.expiry.renewal_due_at(ttl_s)

    def lose(self) -> None:
        self.expiry.end()
        self._lost.set()


class Renewals:
    """The leases that one client keeps alive."""

    def __init__(self, caller: RemoteCaller) -> None:
        self._caller = caller
        self._stream = PersistentStream(caller, LEASE_KEEP_ALIVE, self, require_leader=False)
        #: By lease ID. A session can use a lease that the same client already holds.
        self._holds: dict[int, list[RemoteHold]] = {}
        #: When each unanswered renewal on the current stream was sent, oldest first.
        self._sent: dict[int, list[float]] = {}
        self._changed = anyio.Event()
        self._timing = False
        self._revoking: dict[anyio.Event, None] = {}

    def hold(self, grant: LeaseGrant) -> RemoteHold:
        hold = RemoteHold(self, grant)
        self._holds.setdefault(grant.id, []).append(hold)
        self._stream.start()
        if not self._timing:
            self._timing = True
            self._caller.tasks.start_soon(self._run_timer)
        self._changed.set()
        return hold

    def forget(self, hold: RemoteHold) -> None:
        holds = self._holds.get(hold.grant.id, [])
        if hold in holds:
            holds.remove(hold)
            if not holds:
                del self._holds[hold.grant.id]
            self._changed.set()
            self._stream.look()

    async def revoke(self, lease_id: int) -> None:
        """Raises ApiError. Continues even if cancelled."""
        for other in self._holds.pop(lease_id, ()):
            other.lose()
        done = anyio.Event()
        self._revoking[done] = None
        failure: list[ApiError] = []

        async def ask() -> None:
            try:
                request = pb.LeaseRevokeRequest(ID=lease_id).SerializeToString()
                await self._caller.unary(_REVOKE, request, CallOptions(timeout_s=self._caller.unreachable_after_s))
            except ApiError as error:
                failure.append(error)
            finally:
                del self._revoking[done]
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
        self._sent.clear()
        for hold in self._all():
            if hold.is_renewing and not hold.lost:
                self._ask(hold)

    def on_message(self, message: bytes) -> None:
        response = pb.LeaseKeepAliveResponse.FromString(message)
        sent = self._sent.pop(response.ID, [])
        if len(sent) > 1:
            self._sent[response.ID] = sent[1:]
        for hold in list(self._holds.get(response.ID, ())):
            if response.TTL <= 0 or hold.lost:
                self._lose(hold)
            elif sent:
                hold.acknowledge(sent[0], response.TTL)

    def on_failed(self, error: ApiError) -> None:
        """This client can no longer renew leases; they expire."""

    def _all(self) -> list[RemoteHold]:
        return [hold for holds in self._holds.values() for hold in holds]

    def _lose(self, hold: RemoteHold) -> None:
        hold.lose()
        self.forget(hold)

    def _ask(self, hold: RemoteHold) -> None:
        now = lease_expiry.now()
        hold.asked(now)
        self._sent.setdefault(hold.grant.id, []).append(now)
        self._stream.send(pb.LeaseKeepAliveRequest(ID=hold.grant.id).SerializeToString())

    async def _run_timer(self) -> None:
        try:
            while self._holds:
                now = lease_expiry.now()
                overdue = False
                for hold in self._all():
                    if now >= hold.expiry.ends_at:
                        self._lose(hold)
                    elif now >= hold.due_at:
                        overdue = overdue or hold.is_renewing
                        self._ask(hold)
                if overdue:  # `on_open` resends them on the next stream
                    self._stream.leave(errors.Timeout("a lease renewal timed out"))
                await self._sleep(now)
        finally:
            self._timing = False

    async def _sleep(self, now: float) -> None:
        """Sleep until the next renewal, or until a lease is added."""
        self._changed = anyio.Event()
        next_at = min((min(hold.due_at, hold.expiry.ends_at) for hold in self._all()), default=now)
        with anyio.move_on_after(min(max(next_at - now, _TICK_S), _SLEEP_MAX_S)):
            await self._changed.wait()

    def close(self) -> None:
        """The client is closed: stop all renewals, and notify the holders."""
        for hold in self._all():
            self._lose(hold)
