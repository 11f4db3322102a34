"""A long-lived stream in both directions, which is reopened at another member whenever it breaks.

Has the task that keeps the stream open, and the unsent messages. Its speaker decides about the messages. On a new
stream the speaker starts again (`on_open`), because the new member knows nothing of the last stream.

Invariants: there is one stream at a time. A stream leaves a skipped member as soon as a better one is available. Only
errors that a retry cannot solve reach the speaker (`on_failed`).
"""

from __future__ import annotations

from collections import deque
from typing import Protocol

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.remote.balancer import Seat
from trimaran_client.remote.caller import RemoteCaller
from trimaran_client.remote.channel import ChannelStream
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_client.remote.retrying import Backoff, RetryVerdict, judge

#: The number of consecutive refusals after which no new token is requested.
_TOKENS_MAX = 4


class Speaker(Protocol):
    @property
    def wanted(self) -> bool:
        """Whether a stream is still needed."""
        ...

    def on_open(self) -> None:
        """A new stream is open, and nothing was sent on it yet."""
        ...

    def on_message(self, message: bytes) -> None:
        """Raises ApiError if the stream is useless and a new one should be opened."""
        ...

    def on_failed(self, error: ApiError) -> None:
        """No stream can be opened, and a retry would not help."""
        ...


class LastingStream:
    """Call `start` whenever a stream is wanted; it ends by itself when it is no longer wanted."""

    def __init__(self, caller: RemoteCaller, path: str, speaker: Speaker, *, require_leader: bool) -> None:
        self.open = False
        #: The token of the present or last stream.
        self.token = ""
        self._caller = caller
        self._path = path
        self._speaker = speaker
        self._require_leader = require_leader
        self._outgoing: deque[bytes] = deque()
        self._work = anyio.Event()
        self._running = False
        self._heard = False
        self._sides: anyio.CancelScope | None = None
        self._left_for: ApiError | None = None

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

    def leave(self, error: ApiError) -> None:
        """The present member is useless: continue at another one."""
        if self._sides is not None:
            self._left_for = error
            self._sides.cancel()

    async def _run(self) -> None:
        backoff = Backoff(self._caller.random)
        tokens_refused = 0
        try:
            while self._speaker.wanted:
                self.token = self._caller.tokens.current
                self._heard = False
                failure = await self._once()
                if self._heard:
                    backoff.reset()
                    tokens_refused = 0
                if failure is None or not self._speaker.wanted:
                    continue
                verdict = judge(failure, read_only=True, has_user=self._caller.tokens.has_user, lasts=True)
                if verdict is RetryVerdict.NEW_TOKEN:
                    tokens_refused += 1
                    failed = failure if tokens_refused > _TOKENS_MAX else await self._renew_token(self.token)
                    if failed is not None:
                        self._speaker.on_failed(failed)
                elif verdict is RetryVerdict.RAISE:
                    self._speaker.on_failed(failure)
                await anyio.sleep(backoff.next_s())
        finally:
            self._running = False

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
            seat, stream = await self._caller.open(self._path, require_leader=self._require_leader)
        except ApiError as error:
            return error
        failure: ApiError | None = None
        self.token = self._caller.tokens.current
        self._left_for = None
        self._outgoing.clear()
        self.open = True
        try:
            self._speaker.on_open()
            async with anyio.create_task_group() as sides:
                self._sides = sides.cancel_scope
                sides.start_soon(self._write, stream, sides.cancel_scope)
                sides.start_soon(self._move, seat, sides.cancel_scope)
                failure = await self._read(stream)
                sides.cancel_scope.cancel()
        finally:
            self.open = False
            self._sides = None
            stream.close()
        failure = failure or self._left_for
        if failure is not None:
            self._caller.balancer.report(seat, failure)
        return failure

    async def _read(self, stream: ChannelStream) -> ApiError:
        try:
            while True:
                message = await stream.receive()
                self._heard = True
                self._speaker.on_message(message)
        except anyio.EndOfStream:
            return ConnectionLost(self._path, "the server ended the stream")
        except ApiError as error:
            return error

    async def _write(self, stream: ChannelStream, sides: anyio.CancelScope) -> None:
        try:
            while self._speaker.wanted:
                while self._outgoing:
                    await stream.send(self._outgoing.popleft())
                self._work = anyio.Event()
                if self._speaker.wanted:
                    await self._work.wait()
        except (ApiError, anyio.EndOfStream):
            return  # the reading side gets the error too, and reports it
        sides.cancel()

    async def _move(self, seat: Seat, sides: anyio.CancelScope) -> None:
        balancer = self._caller.balancer
        while not (seat.left.is_set() and balancer.has_better_than(seat)):
            if seat.left.is_set():
                await balancer.wait_change()
            else:
                await seat.left.wait()
        sides.cancel()
