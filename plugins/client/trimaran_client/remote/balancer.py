"""Chooses the next endpoint: round-robin over those that are connected and healthy.

Has one connection and one task for each endpoint. An endpoint is skipped if it cannot be reached, has no leader, lags
behind the others, is a learner, or has failed a call; it is used again when a status check succeeds. If no endpoint is
healthy, all connected ones are used.

Invariants: when a seat is skipped or dropped, its `left` event is set, so that its streams move. A call never waits for
an endpoint that does not answer while another is connected.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass

import anyio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, StatusCode
from trimaran_client.remote.channel import Channel, ChannelSettings
from trimaran_client.remote.endpoint import ServerEndpoint
from trimaran_client.remote.failures import NotSent
from trimaran_client.remote.retrying import Backoff, Random, member_at_fault
from trimaran_client.tasks import Starter

#: The maximum lag of a member, in log entries; etcd's servers refuse proposals at the same distance.
LAG_ENTRIES_MAX = 5_000
#: The wait before an endpoint is dialled again, while calls wait for it and while none do.
_DIAL_FIRST_S = 0.05
_DIAL_LONGEST_S = 5.0
_PROBE_FIRST_S = 0.1
_PROBE_LONGEST_S = 5.0
_LOG = logging.getLogger("trimaran.client")


@dataclass(eq=False)
class Seat:
    """One endpoint. `aside` is the reason why it is skipped, or ""."""

    endpoint: ServerEndpoint
    channel: Channel
    left: anyio.Event
    wanted: anyio.Event
    scope: anyio.CancelScope
    aside: str = ""
    dropped: bool = False
    #: The last index of its log, as reported over the present connection; 0 before.
    log_index: int = 0
    #: Its status is being checked, because a call timed out.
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
        self._settings = settings
        self._tasks = tasks
        self._random = random
        self._probe_interval_s = probe_interval_s
        self._status = status
        self._seats: list[Seat] = []
        self._usable: list[Seat] = []
        self._turn = 0
        self._changed = anyio.Event()

    @property
    def endpoints(self) -> tuple[str, ...]:
        return tuple(seat.endpoint.url for seat in self._seats)

    @property
    def passed_over(self) -> dict[str, str]:
        """The endpoints that are skipped, as {URL: reason}."""
        found = {seat.endpoint.url: seat.aside for seat in self._seats if seat.aside}
        return found | {seat.endpoint.url: str(seat.error) for seat in self._seats if seat.error is not None}

    def set_endpoints(self, endpoints: Iterable[ServerEndpoint]) -> None:
        """Use these endpoints from now on. Running calls at others finish; streams move."""
        wanted = {endpoint.url: endpoint for endpoint in endpoints}
        kept = [seat for seat in self._seats if seat.endpoint.url in wanted]
        for seat in self._seats:
            if seat not in kept:
                self._drop(seat)
        known = {seat.endpoint.url for seat in kept}
        for url, endpoint in wanted.items():
            if url not in known:
                seat = Seat(endpoint, self.channel(endpoint), anyio.Event(), anyio.Event(), anyio.CancelScope())
                kept.append(seat)
                self._tasks.start_soon(self._keep, seat)
        self._seats = kept
        self._note_change()

    def channel(self, endpoint: ServerEndpoint) -> Channel:
        return Channel(endpoint, self._settings, self._tasks)

    def find(self, url: str) -> Seat | None:
        return next((seat for seat in self._seats if seat.endpoint.url == url), None)

    def start_probing(self) -> None:
        self._tasks.start_soon(self._look_around)

    def close(self) -> None:
        for seat in self._seats:
            self._drop(seat)
        self._seats = []
        self._note_change()

    # -- choosing the next endpoint

    async def seat(self, tried: Collection[Seat] = ()) -> Seat:
        """The next endpoint that is not in `tried`, or any if all are. Not a checkpoint if one is connected.

        Raises NotSent when all endpoints have failed to connect since the start of this call.
        """
        found = self.seat_now(tried)
        if found is not None:
            return found
        failures = {seat: seat.failures for seat in self._seats}
        while True:
            for seat in self._seats:
                seat.wanted.set()
            changed = self._changed
            if self._seats and all(seat.failures > failures.get(seat, -1) for seat in self._seats):
                raise self._unreachable()
            await changed.wait()
            found = self.seat_now(tried)
            if found is not None:
                return found

    def seat_now(self, tried: Collection[Seat] = ()) -> Seat | None:
        """The same without waiting: None if no endpoint is connected."""
        usable = self._usable
        for _ in range(len(usable)):
            self._turn += 1
            seat = usable[self._turn % len(usable)]
            if seat.channel.connected and seat not in tried:
                return seat
        connected = [seat for seat in self._seats if seat.channel.connected]
        rest = [seat for seat in connected if seat not in tried] or connected
        if not rest:
            return None
        self._turn += 1
        return rest[self._turn % len(rest)]

    def has_better_than(self, seat: Seat) -> bool:
        """Whether another endpoint is connected and healthy."""
        return any(each is not seat and each.channel.connected for each in self._usable)

    async def wait_change(self) -> None:
        """Wait until an endpoint has connected or disconnected."""
        await self._changed.wait()

    def all_tried(self, tried: Collection[Seat]) -> bool:
        return all(seat in tried for seat in self._seats if seat.channel.connected)

    def _unreachable(self) -> ApiError:
        if len(self._seats) == 1 and self._seats[0].error is not None:
            return self._seats[0].error
        reasons = "; ".join(str(seat.error) for seat in self._seats if seat.error is not None)
        return NotSent(", ".join(self.endpoints), f"none of these can be reached: {reasons}")

    # -- skipping endpoints

    def report(self, seat: Seat, error: ApiError) -> None:
        """A call at this endpoint has failed. After a timeout, the member's status is checked before it is skipped."""
        if seat.aside or seat.dropped or len(self._seats) < 2:
            return
        if member_at_fault(error):
            self._set_aside(seat, str(error))
        elif error.code is StatusCode.DEADLINE_EXCEEDED and not seat.suspected:
            seat.suspected = True
            self._tasks.start_soon(self._look, seat)

    def _set_aside(self, seat: Seat, why: str) -> None:
        _LOG.info("%s is skipped: %s", seat.endpoint.url, why)
        seat.aside = why
        seat.left.set()
        self._note_change()
        self._tasks.start_soon(self._probe, seat)

    def _bring_back(self, seat: Seat) -> None:
        _LOG.info("%s is used again", seat.endpoint.url)
        seat.aside = ""
        seat.left = anyio.Event()
        self._note_change()

    def _drop(self, seat: Seat) -> None:
        seat.dropped = True
        seat.left.set()
        seat.scope.cancel()

    def _note_change(self) -> None:
        self._usable = [seat for seat in self._seats if seat.channel.connected and not seat.aside]
        self._changed.set()
        self._changed = anyio.Event()

    async def _keep(self, seat: Seat) -> None:
        """Keep the endpoint connected until it is dropped; then let running calls finish."""
        backoff = Backoff(self._random, _DIAL_FIRST_S, _DIAL_LONGEST_S)
        with seat.scope:
            while True:
                try:
                    await seat.channel.connect()
                except ApiError as error:
                    seat.error = error
                    seat.failures += 1
                    seat.wanted = anyio.Event()
                    self._note_change()
                    await self._pause(seat, backoff.next_s())
                    continue
                backoff.reset()
                seat.error = None
                self._note_change()
                await seat.channel.wait_lost()
                seat.log_index = 0
                seat.error = seat.channel.last_error
                self._note_change()
        seat.channel.retire()

    async def _pause(self, seat: Seat, wait_s: float) -> None:
        """Wait `wait_s`, or less if a call waits for this endpoint."""
        await anyio.sleep(min(wait_s, _DIAL_FIRST_S / 2))
        with anyio.move_on_after(wait_s):
            await seat.wanted.wait()

    async def _probe(self, seat: Seat) -> None:
        """Check the status of a skipped endpoint until it is healthy."""
        backoff = Backoff(self._random, _PROBE_FIRST_S, _PROBE_LONGEST_S)
        while True:
            await anyio.sleep(backoff.next_s())
            if seat.dropped:
                return
            why = await self._ill(seat)
            if not why:
                self._bring_back(seat)
                return
            seat.aside = why

    async def _look_around(self) -> None:
        """Check all members regularly, to notice one that lags or has no leader before a call fails."""
        while True:
            await anyio.sleep(self._probe_interval_s)
            if len(self._seats) < 2:
                continue
            async with anyio.create_task_group() as looks:
                for seat in self._usable:
                    looks.start_soon(self._look, seat)

    async def _look(self, seat: Seat) -> None:
        why = await self._ill(seat)
        seat.suspected = False
        if why and not seat.aside and not seat.dropped:
            self._set_aside(seat, why)

    async def _ill(self, seat: Seat) -> str:
        """The reason why this endpoint should be skipped, or ""."""
        try:
            status = await self._status(seat.channel)
        except ApiError as error:
            # A member that refuses to send its status (with auth, only root may ask) has answered, and so works.
            passing = error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
            return str(error) if passing or isinstance(error, errors.NotSupportedForLearner) else ""
        seat.log_index = status.raftIndex
        if status.isLearner:
            return "it is a learner"
        if not status.leader:
            return "it has no leader"
        # Uses only present values, because a restored cluster starts again with a shorter log.
        behind = max(each.log_index for each in (seat, *self._seats)) - status.raftAppliedIndex
        return f"it is {behind} entries behind" if behind > LAG_ENTRIES_MAX else ""
