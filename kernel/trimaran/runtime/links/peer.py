"""One other member: the queues of messages for it, and the task that keeps the links to it.

Owns when to dial again, and which messages are dropped while the member cannot be reached. The main link decides whether
the member is reachable. While it is up, a second one carries the vital messages (heartbeats, votes and renewals), which
would otherwise wait behind entries in the buffers of the network. Without the second link they use the main one, and
while it misses pings they use both.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

import trio

from trimaran.backoff import Backoff
from trimaran.failures import failures_of
from trimaran.hooks.transport import Link, LinkError, PromptLink
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran.metrics.peer import PeerMetrics
from trimaran.order import Message
from trimaran.runtime.base.signal import Signal
from trimaran.runtime.base.system import SYSTEM
from trimaran.runtime.links.greeting import DataLostError, Greeting, OutdatedError, Purpose, RemovedError
from trimaran.runtime.links.witness import Witness

#: Messages that may wait for one peer. The consensus itself has at most 256 unanswered appends.
QUEUE_MESSAGES_MAX = 8_192
#: The first wait before a peer is dialed again, and the longest. Up to half of each wait is random.
REDIAL_S = 0.05
REDIAL_MAX_S = 1.0
#: Sent on a link for messages: the other side responds to a PING with a PONG. No message or peer RPC begins with these
#: bytes.
PING, PONG = b"\x70", b"\x71"
#: Number of pings sent within the time after which a silent link is closed.
PINGS_PER_TIMEOUT = 4
#: The longest time between responses while bytes arrive: the sender's timeout may be shorter than this member's.
_PONG_INTERVAL_MAX_S = 0.5
#: How long a link to a removed member stays open, for the last messages to it.
FAREWELL_S = 1.0


class PeerOwner(Protocol):
    """Implemented by peers.Peers."""

    timeout_s: float

    def metrics_for(self, member: int) -> PeerMetrics: ...

    def greeting(self, purpose: Purpose, to: int) -> Greeting: ...

    async def dial(self, url: str, greeting: Greeting) -> Link: ...

    def came_up(self, peer: int, url: str) -> None: ...

    def went_down(self, peer: int) -> None: ...

    def unreachable(self, peer: int, url: str, reason: str) -> None: ...

    def removed(self, error: RemovedError) -> None: ...

    def data_lost(self, error: DataLostError) -> None: ...

    def outdated(self, error: OutdatedError) -> None: ...


class Lane:
    """The messages for one link. `run` sends them; it may be called again with another link."""

    def __init__(self, timeout_s: float, metrics: PeerMetrics) -> None:
        self.is_open = False
        self.queue: deque[Message | PeerRpc | bytes] = deque()
        self._timeout_s = timeout_s
        self._metrics = metrics
        self._prompt: PromptLink | None = None
        self._signal = Signal()
        self._silent_pings = 0
        self._asked_at: float | None = None

    @property
    def is_silent(self) -> bool:
        """Whether a ping was still without a response when the next one was due."""
        return self._silent_pings > 1

    def flush(self) -> None:
        link = self._prompt
        if link is not None and not link.owes:
            messages = self._take()
            if link.send_now(messages):
                self._metrics.sent_bytes += sum(map(len, messages))
                if not link.owes:
                    return
            else:
                self.queue.extend(messages)  # already encoded
        self._signal.set()

    def _take(self) -> list[bytes]:
        """Empty the queue and return its messages, encoded."""
        messages = [message if isinstance(message, bytes) else message.encode() for message in self.queue]
        self.queue.clear()
        return messages

    def open(self, link: Link) -> None:
        self.is_open = True
        self._prompt = link if isinstance(link, PromptLink) else None

    async def run(self, link: Link, url: str, ponged: Callable[[bytes, float | None], None]) -> None:
        """After `open`: send messages until the link ends. Raises LinkError if it breaks.

        `ponged` gets each response to a ping, and the round trip if it is known.
        """
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, link, nursery.cancel_scope, ponged)
                nursery.start_soon(self._ping, url)
                await self._send(link)
        except BaseExceptionGroup as group:
            raise link_failure(group) from None
        finally:
            self.is_open = False
            self._prompt = None
            self.queue.clear()

    async def _send(self, link: Link) -> None:
        queue = self.queue
        while True:
            await self._signal.wait()
            while queue or (self._prompt is not None and self._prompt.owes):
                messages = self._take()
                await link.send(messages)
                self._metrics.sent_bytes += sum(map(len, messages))

    async def _watch(self, link: Link, scope: trio.CancelScope, ponged: Callable[[bytes, float | None], None]) -> None:
        """Receive the responses to pings, the only data on this link, and notice when it closes."""
        while pongs := await link.receive():
            ponged(pongs[-1][len(PONG) :], None if self._asked_at is None else trio.current_time() - self._asked_at)
            self._silent_pings, self._asked_at = 0, None
        scope.cancel()

    async def _ping(self, url: str) -> None:
        """Send pings, and raise LinkError if the peer does not respond.

        A network that drops packets does not close a link. When it works again, TCP may still wait many seconds before
        it retries. So a link without responses is closed and dialed again. Pings are counted instead of seconds, so a
        pause of this process does not count.
        """
        self._silent_pings, self._asked_at = 0, None
        while self._silent_pings < PINGS_PER_TIMEOUT:
            # Time of the oldest ping without a response.
            self._asked_at = trio.current_time() if self._asked_at is None else self._asked_at
            self._silent_pings += 1
            self.queue.append(PING)
            self._signal.set()
            await trio.sleep(self._timeout_s / PINGS_PER_TIMEOUT)
        raise LinkError(f"{url} has not responded for {self._timeout_s:g} s")


class Peer:
    def __init__(self, peers: PeerOwner, id: int, urls: Sequence[str]) -> None:
        self.id = id
        self.urls = urls
        self.begun = False
        self.witness = Witness()
        #: When to send the waiting non-urgent messages; None if there are none.
        self.due_at: float | None = None
        #: Further messages postpone `due_at`, but not beyond this.
        self.due_at_max = 0.0
        self._peers = peers
        self._metrics = peers.metrics_for(id)
        self._main = Lane(peers.timeout_s, self._metrics)
        self._vital = Lane(peers.timeout_s, self._metrics)
        self._nudged = trio.Event()
        self._scope = trio.CancelScope()

    @property
    def up(self) -> bool:
        return self._main.is_open

    @property
    def waiting(self) -> int:
        return len(self._main.queue) + len(self._vital.queue)

    def retire(self) -> None:
        """Send the remaining messages for at most FAREWELL_S, then close the links."""
        if self.due_at is not None:
            self.flush()
        self._scope.deadline = trio.current_time() + FAREWELL_S

    def nudge(self) -> None:
        """The peer has just dialed this member, so it is reachable: dial it now."""
        self._nudged.set()

    def put(self, message: Message | PeerRpc) -> bool:
        """Queue a message. Returns False if it was dropped."""
        lane = self._vital if self._vital.is_open and getattr(message, "is_vital", False) else self._main
        if lane is self._vital and self._needs_both_links(message) and self.up and self.waiting < QUEUE_MESSAGES_MAX:
            self._main.queue.append(message)
        if lane.is_open and len(lane.queue) < QUEUE_MESSAGES_MAX:
            lane.queue.append(message)
            return True
        self._metrics.send_failures += 1
        return False

    def _needs_both_links(self, message: Message | PeerRpc) -> bool:
        if getattr(message, "method", None) == PeerMethod.WAITING_RENEWALS:
            return True  # it decides an expiry, and the leader stops waiting before a silent link is noticed
        return self._vital.is_silent and not self._main.is_silent

    def flush(self) -> None:
        self.due_at = None
        if self._vital.queue:
            self._vital.flush()
        if self._main.queue:
            self._main.flush()

    async def run(self) -> None:
        backoff = Backoff(REDIAL_S, REDIAL_MAX_S)
        logged, attempt = "", 0
        with self._scope:
            while True:
                url = self.urls[attempt % len(self.urls)] if self.urls else ""
                attempt += 1
                try:
                    link = await self._peers.dial(url, self._peers.greeting(Purpose.MESSAGES, self.id))
                    backoff.reset()
                    logged = ""
                    await self._keep(link, url)
                except DataLostError as error:
                    self._peers.data_lost(error)
                except LinkError as error:
                    # Report each reason once: a peer that is down is dialed many times.
                    if str(error) != logged:
                        logged = str(error)
                        self._peers.unreachable(self.id, url, logged)
                except RemovedError as error:
                    self._peers.removed(error)
                except OutdatedError as error:
                    self._peers.outdated(error)
                self._nudged = trio.Event()
                with trio.move_on_after(_jittered(backoff.next_wait())):
                    await self._nudged.wait()

    async def _keep(self, link: Link, url: str) -> None:
        """Send messages until the main link breaks. Raises LinkError."""
        self._main.open(link)
        try:
            self._peers.came_up(self.id, url)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_vital, url)
                await self._main.run(link, url, partial(self._ponged, is_timed=True))
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            raise link_failure(group) from None
        finally:
            self._metrics.disconnects += 1
            self._peers.went_down(self.id)
            with trio.CancelScope(shield=True):
                await link.aclose()

    async def _keep_vital(self, url: str) -> None:
        backoff = Backoff(REDIAL_S, REDIAL_MAX_S)
        while True:
            try:
                link = await self._peers.dial(url, self._peers.greeting(Purpose.MESSAGES, self.id))
                try:
                    self._vital.open(link)
                    await self._vital.run(link, url, partial(self._ponged, is_timed=False))
                finally:
                    with trio.CancelScope(shield=True):
                        await link.aclose()
            except (LinkError, RemovedError, OutdatedError):  # the main link reports why, when it meets the same
                self._metrics.send_failures += 1
            await trio.sleep(_jittered(backoff.next_wait()))

    def _ponged(self, report: bytes, round_trip_s: float | None, *, is_timed: bool) -> None:
        self.witness.note(report)
        if is_timed and round_trip_s is not None:
            self._metrics.round_trip_s.observe(round_trip_s)


def link_failure(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """What to raise for the failed tasks of a link. A LinkError is never left in a group, where no caller would catch it.

    Beside a cancellation or a bug it is dropped, because the link ends anyway.
    """
    broken, others = group.split(LinkError)
    return failures_of(broken)[0] if broken is not None and others is None else others or group


def _jittered(wait_s: float) -> float:
    return wait_s * (0.5 + SYSTEM.get().random.random() / 2)


class Ponger:
    """The accepting side's responses. Pings may be stuck behind large messages, so it also responds while bytes arrive."""

    def __init__(self, link: Link, report: Callable[[], bytes]) -> None:
        self._link = link
        self._report = report
        self._sending = trio.Lock()
        self._messages = 0
        self._has_responded = False

    async def received(self, messages: Sequence[bytes]) -> None:
        self._messages += len(messages)
        if pings := messages.count(PING):
            self._has_responded = True
            await self._send(pings)

    async def run(self, timeout_s: float) -> None:
        seen = 0
        while True:
            self._has_responded = False
            await trio.sleep(min(timeout_s / PINGS_PER_TIMEOUT, _PONG_INTERVAL_MAX_S))
            before, seen = seen, self._messages + getattr(self._link, "received_bytes", 0)
            if seen != before and not self._has_responded:
                await self._send(1)

    async def _send(self, count: int) -> None:
        async with self._sending:
            await self._link.send([PONG + self._report()] * count)
