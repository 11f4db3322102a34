"""One other member: the queue of messages for it, and the task that keeps a link to it.

Owns when to dial again, and which messages are dropped while the member cannot be reached.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Protocol

import trio

from trimaran.failures import failures_of
from trimaran.hooks.transport import Link, LinkError, PromptLink
from trimaran.member.peer_rpc import PeerRpc
from trimaran.metrics.peer import PeerMetrics
from trimaran.order import Message
from trimaran.runtime.greeting import DataLostError, Greeting, OutdatedError, Purpose, RemovedError
from trimaran.runtime.signal import Signal
from trimaran.runtime.system import SYSTEM
from trimaran.runtime.witness import Witness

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


class Peer:
    def __init__(self, peers: PeerOwner, id: int, urls: Sequence[str]) -> None:
        self.id = id
        self.urls = urls
        self.up = False
        self.begun = False
        self.witness = Witness()
        #: When to send the waiting non-urgent messages; None if there are none.
        self.due_at: float | None = None
        self._peers = peers
        self._queue: deque[Message | PeerRpc | bytes] = deque()
        self._prompt: PromptLink | None = None
        self._signal = Signal()
        self._nudged = trio.Event()
        self._scope = trio.CancelScope()
        self._answered_at = 0.0
        self._asked_at: float | None = None
        self._metrics = peers.metrics_for(id)

    @property
    def waiting(self) -> int:
        return len(self._queue)

    def retire(self) -> None:
        """Send the remaining messages for at most FAREWELL_S, then close the link."""
        if self.due_at is not None:
            self.flush()
        self._scope.deadline = trio.current_time() + FAREWELL_S

    def nudge(self) -> None:
        """The peer has just dialed this member, so it is reachable: dial it now."""
        self._nudged.set()

    def put(self, message: Message | PeerRpc) -> bool:
        """Queue a message. Returns False if it was dropped."""
        if self.up and len(self._queue) < QUEUE_MESSAGES_MAX:
            self._queue.append(message)
            return True
        self._metrics.send_failures += 1
        return False

    def flush(self) -> None:
        self.due_at = None
        link = self._prompt
        if link is not None and not link.owes:
            messages = self._take()
            if link.send_now(messages):
                self._metrics.sent_bytes += sum(map(len, messages))
                if not link.owes:
                    return
            else:
                self._queue.extend(messages)  # already encoded
        self._signal.set()

    def _take(self) -> list[bytes]:
        """Empty the queue and return its messages, encoded."""
        messages = [message if isinstance(message, bytes) else message.encode() for message in self._queue]
        self._queue.clear()
        return messages

    async def run(self) -> None:
        wait_s, logged, attempt = REDIAL_S, "", 0
        with self._scope:
            while True:
                url = self.urls[attempt % len(self.urls)] if self.urls else ""
                attempt += 1
                try:
                    link = await self._peers.dial(url, self._peers.greeting(Purpose.MESSAGES, self.id))
                    wait_s, logged = REDIAL_S, ""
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
                with trio.move_on_after(wait_s * (0.5 + SYSTEM.get().random.random() / 2)):
                    await self._nudged.wait()
                wait_s = min(2 * wait_s, REDIAL_MAX_S)

    async def _keep(self, link: Link, url: str) -> None:
        """Send messages until the link breaks. Raises LinkError."""
        self.up = True
        self._prompt = link if isinstance(link, PromptLink) else None
        self._peers.came_up(self.id, url)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, link, nursery.cancel_scope)
                nursery.start_soon(self._ping, url)
                await self._send(link)
        except* LinkError as group:
            raise failures_of(group)[0] from None
        finally:
            self.up = False
            self._prompt = None
            self._metrics.disconnects += 1
            self._queue.clear()
            self._peers.went_down(self.id)
            with trio.CancelScope(shield=True):
                await link.aclose()

    async def _send(self, link: Link) -> None:
        queue = self._queue
        while True:
            await self._signal.wait()
            while queue or (self._prompt is not None and self._prompt.owes):
                messages = self._take()
                await link.send(messages)
                self._metrics.sent_bytes += sum(map(len, messages))

    async def _watch(self, link: Link, scope: trio.CancelScope) -> None:
        """Receive the responses to pings, the only data on this link, and notice when it closes."""
        while pongs := await link.receive():
            self.witness.note(pongs[-1][len(PONG) :])
            self._answered_at = now = trio.current_time()
            if self._asked_at is not None:
                self._metrics.round_trip_s.observe(now - self._asked_at)
                self._asked_at = None
        scope.cancel()

    async def _ping(self, url: str) -> None:
        """Send pings, and raise LinkError if the peer does not respond.

        A network that drops packets does not close a link. When it works again, TCP may still wait many seconds before
        it retries. So a link without responses is closed and dialed again.
        """
        timeout_s = self._peers.timeout_s
        self._answered_at = trio.current_time()
        self._asked_at = None
        while (now := trio.current_time()) - self._answered_at <= timeout_s:
            # Time of the oldest ping without a response.
            self._asked_at = now if self._asked_at is None else self._asked_at
            self._queue.append(PING)
            self._signal.set()
            await trio.sleep(timeout_s / PINGS_PER_TIMEOUT)
        raise LinkError(f"{url} has not responded for {timeout_s:g} s")
