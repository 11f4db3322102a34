"""A long-lived bidirectional stream, which is reopened at another member whenever it breaks.

Owns the task that keeps the stream open, and the unsent messages. Its handler decides what to send, and starts over on
each new stream (`on_open`), because the new member knows nothing of the previous one.

Invariants: there is one stream at a time. A stream leaves a skipped member as soon as a better one is available. Only
errors that a retry cannot fix reach the handler (`on_failed`).
"""

from __future__ import annotations

import math
from collections import deque
from typing import Protocol

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.life.tasks import Tasks
from trimaran_client.process.log_relay import LOG
from trimaran_client.remote.balancer import Subchannel
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import Channel, ChannelStream, Metadata
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_client.remote.retrying import RetryVerdict, classify_error, retry_backoff

#: The number of consecutive rejections after which no new token is requested.
_TOKENS_MAX = 4
#: How long a new stream may be silent before its token is replaced.
_SILENCE_S = 5.0
#: An interruption that lasts this long is logged. A revoked certificate looks the same as an outage.
REPORT_AFTER_S = 15.0


class StreamHandler(Protocol):
    @property
    def wanted(self) -> bool:
        """Whether a stream is still needed."""
        ...

    def on_open(self) -> None:
        """A new stream is open, and nothing was sent on it yet."""
        ...

    async def on_message(self, message: bytes, channel: Channel) -> None:
        """Raises ApiError if the stream is unusable and a new one should be opened."""
        ...

    def on_failed(self, error: ApiError) -> None:
        """No stream can be opened, and a retry would not help."""
        ...


class PersistentStream:
    """Call `start` whenever a stream is wanted; it stops automatically when it is no longer wanted. It requires a leader."""

    def __init__(self, caller: RemoteCaller, path: str, handler: StreamHandler, metadata: Metadata) -> None:
        self.open = False
        #: The token of the current or last stream.
        self.token = ""
        self._caller = caller
        self._path = path
        self._handler = handler
        self._metadata = metadata
        self._outgoing: deque[bytes] = deque()
        self._work = anyio.Event()
        self._running = False
        self._has_received = False
        #: When the current interruption is logged; None if there is none.
        self._report_at: float | None = None

    def start(self) -> None:
        if not self._running:
            self._running = True
            self._caller.tasks.start_soon(self._run)

    def send(self, message: bytes) -> None:
        """Dropped if no stream is open: `on_open` can send it again."""
        if self.open:
            self._outgoing.append(message)
            self._work.set()

    def look(self) -> None:
        """Check again whether the stream is wanted."""
        self._work.set()

    async def _run(self) -> None:
        backoff = retry_backoff(self._caller.random)
        tokens_refused = 0
        self._report_at = None
        try:
            while self._handler.wanted:
                self.token = self._caller.tokens.current
                self._has_received = False
                failure = await self._once()
                if self._has_received:
                    backoff.reset()
                    tokens_refused = 0
                    self._report_at = None
                if failure is None or not self._handler.wanted:
                    continue
                verdict = classify_error(
                    failure, read_only=True, has_user=self._caller.tokens.has_user, persistent=True
                )
                if verdict is RetryVerdict.NEW_TOKEN:
                    tokens_refused += 1
                    failed = failure if tokens_refused > _TOKENS_MAX else await self._renew_token(self.token)
                    if failed is not None:
                        self._handler.on_failed(failed)
                elif verdict is RetryVerdict.RAISE:
                    self._handler.on_failed(failure)
                else:
                    self._note_interruption(failure)
                await anyio.sleep(backoff.next_wait())
        finally:
            self._running = False

    def _note_interruption(self, failure: ApiError) -> None:
        now = anyio.current_time()
        if self._report_at is None:
            self._report_at = now + REPORT_AFTER_S
        if now >= self._report_at:
            self._report_at = math.inf
            LOG.warning(
                "the %s stream is interrupted, and is being retried: %s", self._path.rpartition("/")[2], failure
            )

    async def _renew_token(self, refused: str) -> ApiError | None:
        try:
            await self._caller.renew_token(refused)
        except NotSent:
            return None  # no endpoint can be reached: the next attempt tries again
        except ApiError as error:
            return error
        return None

    async def _once(self) -> ApiError | None:
        """Open a stream and use it until it ends. Returns the reason; None if it was no longer wanted."""
        try:
            sub, stream = await self._caller.open(self._path, require_leader=True, metadata=self._metadata)
        except ApiError as error:
            return error
        failure: ApiError | None = None
        self.token = self._caller.tokens.current
        self._outgoing.clear()
        self.open = True
        try:
            self._handler.on_open()
            with anyio.CancelScope() as sides:
                async with Tasks(sides) as tasks:
                    tasks.start_soon(self._write, stream, sides)
                    tasks.start_soon(self._move, sub, sides)
                    tasks.start_soon(self._follow_channel, stream, sides)
                    tasks.start_soon(self._replace_ignored_token, sides)
                    failure = await self._read(stream, sub.channel)
        finally:
            self.open = False
            stream.close()
        if failure is not None:
            self._caller.balancer.report(sub, failure)
        return failure

    async def _read(self, stream: ChannelStream, channel: Channel) -> ApiError:
        try:
            while True:
                message = await stream.receive()
                self._has_received = True
                await self._handler.on_message(message, channel)
        except anyio.EndOfStream:
            return ConnectionLost(self._path, "the server ended the stream")
        except ApiError as error:
            return error

    async def _write(self, stream: ChannelStream, sides: anyio.CancelScope) -> None:
        try:
            while self._handler.wanted:
                while self._outgoing:
                    await stream.send(self._outgoing.popleft())
                self._work = anyio.Event()
                if self._handler.wanted:
                    await self._work.wait()
        except (ApiError, anyio.EndOfStream):
            return  # the reading side gets the error too, and reports it
        sides.cancel()

    async def _replace_ignored_token(self, sides: anyio.CancelScope) -> None:
        """A restored etcd cluster does not respond until its log has reached the index in an old simple token."""
        if self.token and self._caller.tokens.has_user:
            await anyio.sleep(_SILENCE_S)
            if not self._has_received and await self._renew_token(self.token) is None and not self._has_received:
                sides.cancel()

    async def _follow_channel(self, stream: ChannelStream, sides: anyio.CancelScope) -> None:
        await stream.wait_replaced()
        sides.cancel()

    async def _move(self, sub: Subchannel, sides: anyio.CancelScope) -> None:
        balancer = self._caller.balancer
        while not (sub.left.is_set() and balancer.has_better_than(sub)):
            if sub.left.is_set():
                await balancer.wait_change()
            else:
                await sub.left.wait()
        sides.cancel()
