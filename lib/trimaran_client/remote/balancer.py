"""Chooses the next endpoint: round-robin over those that are connected and healthy, from a random start.

Owns one connection and one task for each endpoint. An endpoint is skipped if it cannot be reached, has no leader, lags
behind the others, is a learner, or has failed a call; it is used again when a status check succeeds. If no endpoint is
healthy, all connected ones are used, and one that fails is dialled again: its address may be that of a load balancer.

Invariants: when a subchannel is skipped or dropped, its `left` event is set, so that its streams move. A call never
waits for an endpoint that does not respond while another is connected.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass

import anyio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode
from trimaran.backoff import Backoff, Random
from trimaran_client.life.tasks import Starter, Tasks
from trimaran_client.process.log_relay import LOG
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.endpoint import ServerEndpoint
from trimaran_client.remote.failures import NotSent
from trimaran_client.remote.retrying import member_at_fault
from trimaran_client.remote.settings import ChannelSettings

#: The maximum lag of a member, in log entries; etcd's servers reject proposals at the same lag.
LAG_ENTRIES_MAX = 5_000
#: The backoff before an endpoint is dialled again, while calls wait for it and while none do.
_DIAL_FIRST_S = 0.05
_DIAL_LONGEST_S = 5.0
_PROBE_FIRST_S = 0.1
_PROBE_LONGEST_S = 5.0


@dataclass(eq=False)
class Subchannel:
    """One endpoint's connection and health, as in grpc-go. `skip_reason` says why it is skipped, or ""."""

    endpoint: ServerEndpoint
    channel: Channel
    left: anyio.Event
    wanted: anyio.Event
    scope: anyio.CancelScope
    skip_reason: str = ""
    dropped: bool = False
    #: The last index of its log, as reported over the current connection; 0 before.
    log_index: int = 0
    #: The endpoint's status is being checked, because a call timed out.
    suspected: bool = False
    #: The number of failed dials so far, and the reason why it is not connected now, if known.
    failures: int = 0
    error: ApiError | None = None


class Balancer:
    """`status` returns the Status of one channel's member, with its own timeout; it raises ApiError."""

    def __init__(
        self,
        settings: ChannelSettings,
        tasks: Starter,
        random: Random,
        probe_interval_s: float,
        status: Callable[[Channel], Awaitable[pb.StatusResponse]],
    ) -> None:
        self.settings = settings
        self._tasks = tasks
        self._random = random
        self._probe_interval_s = probe_interval_s
        self._status = status
        self._subchannels: list[Subchannel] = []
        self._usable: list[Subchannel] = []
        self._turn = 0
        #: Called when the endpoints, or their connections or health, have changed.
        self.on_change: Callable[[], None] | None = None
        #: None unless there is one endpoint, and it is connected. Any thread may read it.
        self.sole_channel: Channel | None = None
        self.has_changed_endpoints = False
        self._changed = anyio.Event()

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(sub.endpoint.url for sub in self._subchannels)

    @property
    def resolved_endpoints(self) -> list[ServerEndpoint]:
        """Unlike their URLs, these do not depend on the working directory."""
        return [sub.channel.endpoint for sub in self._subchannels]

    @property
    def passed_over(self) -> dict[str, str]:
        """The endpoints that are skipped, as {URL: reason}."""
        found = {sub.endpoint.url: sub.skip_reason for sub in self._subchannels if sub.skip_reason}
        return found | {sub.endpoint.url: str(sub.error) for sub in self._subchannels if sub.error is not None}

    @property
    def has_lost_all(self) -> bool:
        """Whether every endpoint is skipped, or has failed to connect."""
        return len(self.passed_over) == len(self._subchannels)

    def set_endpoints(self, endpoints: Iterable[ServerEndpoint]) -> None:
        """Use these endpoints from now on. Running calls at others finish; streams move."""
        wanted = {endpoint.url: endpoint for endpoint in endpoints}
        self.has_changed_endpoints |= bool(self._subchannels) and tuple(wanted) != self.endpoints
        kept = [sub for sub in self._subchannels if sub.endpoint.url in wanted]
        for sub in self._subchannels:
            if sub not in kept:
                self._drop(sub)
        known = {sub.endpoint.url for sub in kept}
        added = [
            Subchannel(endpoint, self.channel(endpoint), anyio.Event(), anyio.Event(), anyio.CancelScope())
            for url, endpoint in wanted.items()
            if url not in known
        ]
        # Clients with the same list must not all use one member. An early call goes to the first that connects.
        self._turn = int(self._random.random() * len(wanted)) if len(wanted) > 1 else 0
        for sub in added[self._turn :] + added[: self._turn]:
            self._tasks.start_soon(self._keep, sub)
        self._subchannels = kept + added
        self._note_change()

    def channel(self, endpoint: ServerEndpoint) -> Channel:
        return Channel(endpoint, self.settings, self._tasks)

    def find(self, url: str) -> Subchannel | None:
        return next((sub for sub in self._subchannels if sub.endpoint.url == url), None)

    def start_probing(self) -> None:
        self._tasks.start_soon(self._probe_all)

    def close(self) -> None:
        for sub in self._subchannels:
            self._drop(sub)
        self._subchannels = []
        self._note_change()

    # -- choosing the next endpoint

    async def pick(self, tried: Collection[Subchannel] = ()) -> Subchannel:
        """The next endpoint that is not in `tried`, or any if all are. Not a checkpoint if one is connected.

        Raises NotSent when all endpoints have failed to connect since the start of this call.
        """
        found = self.pick_now(tried)
        if found is not None:
            return found
        failures = {sub: sub.failures for sub in self._subchannels}
        while True:
            for sub in self._subchannels:
                sub.wanted.set()
            changed = self._changed
            if self._subchannels and all(sub.failures > failures.get(sub, 0) for sub in self._subchannels):
                raise self._unreachable()
            await changed.wait()
            found = self.pick_now(tried)
            if found is not None:
                return found

    def pick_now(self, tried: Collection[Subchannel] = ()) -> Subchannel | None:
        """The same without waiting: None if no endpoint is connected."""
        usable = self._usable
        for _ in range(len(usable)):
            self._turn += 1
            sub = usable[self._turn % len(usable)]
            if sub.channel.connected and sub not in tried:
                return sub
        connected = [sub for sub in self._subchannels if sub.channel.connected]
        rest = [sub for sub in connected if sub not in tried] or connected
        if not rest:
            return None
        self._turn += 1
        return rest[self._turn % len(rest)]

    def has_better_than(self, sub: Subchannel) -> bool:
        """Whether another endpoint is connected and healthy."""
        return any(each is not sub and each.channel.connected for each in self._usable)

    async def wait_change(self) -> None:
        """Wait until an endpoint has connected or disconnected."""
        await self._changed.wait()

    def all_tried(self, tried: Collection[Subchannel]) -> bool:
        return all(sub in tried for sub in self._subchannels if sub.channel.connected)

    def reaches_only(self, subs: Collection[Subchannel]) -> bool:
        """Whether all other endpoints have failed to connect. One whose first dial is still running has not."""
        return all(sub in subs or sub.error is not None for sub in self._subchannels)

    def _unreachable(self) -> ApiError:
        if len(self._subchannels) == 1 and self._subchannels[0].error is not None:
            return self._subchannels[0].error
        reasons = "; ".join(str(sub.error) for sub in self._subchannels if sub.error is not None)
        return NotSent(", ".join(self.endpoints), f"no endpoint is reachable: {reasons}")

    # -- skipping endpoints

    def report(self, sub: Subchannel, error: ApiError) -> None:
        """A call at this endpoint has failed. After a timeout, the member's status is checked before it is skipped."""
        if member_at_fault(error):
            self._avoid(sub, str(error))
        elif error.code is StatusCode.DEADLINE_EXCEEDED and not (sub.suspected or sub.skip_reason or sub.dropped):
            sub.suspected = True
            self._tasks.start_soon(self._check_status, sub)

    def _avoid(self, sub: Subchannel, why: str) -> None:
        if sub.dropped:
            return
        if not sub.skip_reason and len(self._subchannels) > 1:
            self._skip(sub, why)
        if not sub.endpoint.path and not self.has_better_than(sub):
            sub.channel.reconnect(self._probe_interval_s)

    def _skip(self, sub: Subchannel, why: str) -> None:
        LOG.info("%s is skipped: %s", sub.endpoint.url, why)
        sub.skip_reason = why
        sub.left.set()
        self._note_change()
        self._tasks.start_soon(self._probe, sub)

    def _reinstate(self, sub: Subchannel) -> None:
        LOG.info("%s is back in use", sub.endpoint.url)
        sub.skip_reason = ""
        sub.left = anyio.Event()
        self._note_change()

    def _drop(self, sub: Subchannel) -> None:
        sub.dropped = True
        sub.left.set()
        sub.scope.cancel()

    def _note_change(self) -> None:
        self._usable = [sub for sub in self._subchannels if sub.channel.connected and not sub.skip_reason]
        self.sole_channel = self._usable[0].channel if len(self._subchannels) == len(self._usable) == 1 else None
        if self.on_change is not None:
            self.on_change()
        self._changed.set()
        self._changed = anyio.Event()

    async def _keep(self, sub: Subchannel) -> None:
        """Keep the endpoint connected until it is dropped; then let running calls finish."""
        backoff = Backoff(_DIAL_FIRST_S, _DIAL_LONGEST_S, self._random)
        with anyio.CancelScope() as sub.scope:
            while not sub.dropped:
                try:
                    await sub.channel.connect()
                except ApiError as error:
                    sub.error = error
                    sub.failures += 1
                    sub.wanted = anyio.Event()
                    self._note_change()
                    await self._pause(sub, backoff.next_wait())
                    continue
                backoff.reset()
                sub.error = None
                self._note_change()
                await sub.channel.wait_lost()
                sub.log_index = 0
                sub.error = sub.channel.last_error
                self._note_change()
        sub.channel.retire()

    async def _pause(self, sub: Subchannel, wait_s: float) -> None:
        """Wait `wait_s`, or less if a call waits for this endpoint."""
        await anyio.sleep(min(wait_s, _DIAL_FIRST_S / 2))
        with anyio.move_on_after(wait_s):
            await sub.wanted.wait()

    async def _probe(self, sub: Subchannel) -> None:
        """Check the status of a skipped endpoint until it is healthy."""
        backoff = Backoff(_PROBE_FIRST_S, _PROBE_LONGEST_S, self._random)
        while True:
            await anyio.sleep(backoff.next_wait())
            if sub.dropped:
                return
            why = await self._diagnose(sub)
            if not why:
                self._reinstate(sub)
                return
            sub.skip_reason = why
            self._avoid(sub, why)

    async def _probe_all(self) -> None:
        """Check all members regularly, to notice one that lags or has no leader before a call fails."""
        while True:
            await anyio.sleep(self._probe_interval_s)
            if len(self._subchannels) < 2:
                continue
            async with Tasks() as looks:
                for sub in self._usable:
                    looks.start_soon(self._check_status, sub)
                await looks.wait()

    async def _check_status(self, sub: Subchannel) -> None:
        try:
            why = await self._diagnose(sub)
        finally:
            sub.suspected = False
        if why:
            self._avoid(sub, why)

    async def _diagnose(self, sub: Subchannel) -> str:
        """The reason why this endpoint should be skipped, or ""."""
        try:
            status = await self._status(sub.channel)
        except errors.NoLeader:
            return "it has no leader"
        except ApiError as error:
            # A member that refuses to send its status (with auth, only root may ask) has still responded, so it is up.
            passing = error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
            return str(error) if passing or isinstance(error, errors.NotSupportedForLearner) else ""
        sub.log_index = status.raftIndex
        if status.isLearner:
            return "it is a learner"
        if not status.leader:
            return "it has no leader"
        # Uses only current values, because a restored cluster starts over with a shorter log.
        behind = max(each.log_index for each in (sub, *self._subchannels)) - status.raftAppliedIndex
        return f"it is {behind} entries behind" if behind > LAG_ENTRIES_MAX else ""
