"""Calls to a member from tasks of its own process, without the frames that a frontend reads.

A task waits for the member without another task, a nursery or a copy per call: the member's callback reschedules the
waiting task. Everything runs in the trio thread of the member.

Invariants: a cancelled call gets no more messages, and the member is notified; at most one task waits for a call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Final

import trio

from trimaran.api import errors
from trimaran.api.call import InProcess

NO_METADATA: Final[Mapping[str, str]] = MappingProxyType({})
#: The buffer limit for an unread stream. Beyond this, the member keeps the rest, as history.
STREAM_BYTES_MAX: Final = 1024 * 1024


class LocalCall(InProcess):
    """The common part of unary and streaming calls (api.call.Call)."""

    __slots__ = ("_task", "cancelled", "error", "metadata", "on_cancel", "on_writable", "path")

    peer = "in-process"
    common_name = ""

    def __init__(self, path: str, metadata: Mapping[str, str] = NO_METADATA) -> None:
        self.path = path
        self.metadata = metadata
        self.cancelled = False
        self.error: Exception | None = None
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None
        self._task: trio.lowlevel.Task | None = None

    def fail(self, code: int, text: str) -> None:
        self.abandon(errors.from_status(code, text))

    def abandon(self, error: Exception) -> None:
        """End the call from the client's side. A waiting task gets `error`."""
        if self.error is None and not self.cancelled:
            self.error = error
            self._wake()

    def cancel(self) -> None:
        """No task is waiting any longer: the member can drop the call."""
        if not self.cancelled:
            self.cancelled = True
            if self.on_cancel is not None:
                self.on_cancel()

    def _wake(self) -> None:
        task, self._task = self._task, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _gave_up(self, _: object) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED


class LocalUnaryCall(LocalCall):
    """A call with one response."""

    __slots__ = ("_response",)

    def __init__(self, path: str, metadata: Mapping[str, str] = NO_METADATA) -> None:
        super().__init__(path, metadata)
        self._response: bytes | None = None

    def reply(self, message: bytes) -> None:
        if not self.cancelled:
            self._response = message
            self._wake()

    def send(self, message: bytes) -> bool:
        raise AssertionError(f"{self.path} is unary, but sent a stream message of {len(message)} bytes")

    def finish(self) -> None:
        raise AssertionError(f"{self.path} is unary")

    @property
    def has_ended(self) -> bool:
        return self._response is not None or self.error is not None

    async def response(self) -> bytes:
        """Wait for the response. Not a checkpoint if it has already arrived. Raises ApiError."""
        if not self.has_ended:
            self._task = trio.lowlevel.current_task()
            try:
                await trio.lowlevel.wait_task_rescheduled(self._gave_up)
            except BaseException:
                self.cancel()
                raise
        return self.result()

    def result(self) -> bytes:
        """The response, which must have arrived. Raises the ApiError that ended the call."""
        if self.error is not None:
            raise self.error
        assert self._response is not None
        return self._response


class LocalStreamCall(LocalCall):
    """A call with a stream of responses, buffered up to about `bytes_max`."""

    __slots__ = ("_bytes_max", "_messages", "_size", "finished")

    def __init__(self, path: str, metadata: Mapping[str, str] = NO_METADATA, bytes_max: int = STREAM_BYTES_MAX) -> None:
        super().__init__(path, metadata)
        #: The member has sent all messages; after the last one, `receive` raises Canceled.
        self.finished = False
        self._bytes_max = bytes_max
        self._messages: deque[bytes] = deque()
        self._size = 0

    def reply(self, message: bytes) -> None:
        raise AssertionError(f"{self.path} is streaming, but sent a unary response of {len(message)} bytes")

    def send(self, message: bytes) -> bool:
        if not self.cancelled:
            self._messages.append(message)
            self._size += len(message)
            self._wake()
        return self._size < self._bytes_max

    def finish(self) -> None:
        self.finished = self.error is None
        self.abandon(errors.Canceled())

    def take(self) -> bytes | None:
        """The next message, if there is one. Lets the member continue when half of the buffer is free."""
        if not self._messages:
            return None
        message = self._messages.popleft()
        full = self._size >= self._bytes_max // 2
        self._size -= len(message)
        if full and self._size < self._bytes_max // 2 and self.on_writable is not None:
            self.on_writable()
        return message

    async def receive(self) -> bytes:
        """The next message; returns immediately if there is one. If cancelled, the message stays in the buffer.

        Always raises if the task is cancelled. Raises the ApiError that ended the call after all earlier messages were
        read.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        while not self._messages:
            if self.error is not None:
                raise self.error
            if self.cancelled:
                raise errors.Canceled
            if self._task is not None:
                raise trio.BusyResourceError(f"another task is already waiting for {self.path}")
            self._task = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._gave_up)
        message = self.take()
        assert message is not None
        return message

    def cancel(self) -> None:
        super().cancel()
        self._wake()
