"""Running calls on one link: handles the frames of their responses, and wakes the waiting task.

A call creates an event only if its task has to wait. Also decides which error a failed call raises.
"""

from __future__ import annotations

from typing import ClassVar

import anyio

from trimaran.api import errors
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_client.remote.grpc import PREFIX, PREFIX_BYTES, Head, MessageDecoder, refusal, reset_error, status_error
from trimaran_client.remote.link import ServerLink
from trimaran_h2.client_stream import ClientStream, Ending


def lost_error(url: str, ending: Ending) -> ApiError:
    if ending.unprocessed:
        return NotSent(url, ending.text)
    if ending.reset_code is not None:
        return reset_error(ending.reset_code, ending.text)
    if ending.malformed:
        return StatusError(StatusCode.INTERNAL, f"{url} violated the HTTP/2 protocol: {ending.text}")
    return ConnectionLost(url, ending.text)


class UnaryResponse(ClientStream):
    """One request, one response. When `done`, either `error` or `message` is set."""

    __slots__ = ("_bytes_max", "_inbox", "done", "encoding", "error", "message", "url")

    whole_request: ClassVar[bool] = True

    def __init__(self, url: str, bytes_max: int) -> None:
        super().__init__()
        self.url = url
        self._bytes_max = bytes_max
        self._inbox: MessageDecoder | None = None
        self.encoding = ""
        self.done = False
        self.error: ApiError | None = None
        self.message: bytes | None = None

    def on_headers(self, head: Head, end: bool) -> None:
        refused = refusal(head, self.url)
        if refused is not None:
            self._stop(refused)
        elif end:
            self._on_status(head)
        else:
            self.encoding = head.encoding

    def on_data(self, payload: bytes, end: bool) -> None:
        if self.message is None and self._inbox is None and len(payload) >= PREFIX_BYTES:
            flag, size = PREFIX.unpack_from(payload)
            if not flag and PREFIX_BYTES + size == len(payload) and size <= self._bytes_max:
                self.message = payload[PREFIX_BYTES:]
                if end:
                    self._finish(status_error(_NO_TRAILERS))
                return
        if payload:
            try:
                self._gather(payload)
            except ApiError as error:
                self._stop(error)
                return
        if end:
            self._finish(status_error(_NO_TRAILERS))

    def _gather(self, payload: bytes) -> None:
        """Handles the rarer cases: a message in several frames, a compressed one, or more than one message."""
        self.consume(len(payload))
        inbox = self._inbox
        if inbox is None:
            inbox = self._inbox = MessageDecoder(self._bytes_max)
            inbox.encoding = self.encoding
        inbox.feed(payload)
        if inbox.messages:
            if self.message is not None or len(inbox.messages) > 1:
                raise StatusError(StatusCode.INTERNAL, "server sent more than one message for a unary request")
            self.message, _ = inbox.take()

    def on_trailers(self, head: Head) -> None:
        self._on_status(head)

    def _on_status(self, head: Head) -> None:
        error = status_error(head)
        if error is None and (self.message is None or (self._inbox is not None and self._inbox.incomplete)):
            error = StatusError(StatusCode.INTERNAL, "server sent the status OK without a complete message")
        self._finish(error)

    def on_lost(self, ending: Ending) -> None:
        self._finish(lost_error(self.url, ending))

    def _stop(self, error: ApiError) -> None:
        """Ignore the rest of this response."""
        if self.connection is not None:
            self.connection.cancel(self)
        self._finish(error)

    def _finish(self, error: ApiError | None) -> None:
        self.error = error
        self.done = True


class UnaryCall(UnaryResponse):
    """One for which a task waits."""

    __slots__ = ("event", "link")

    def __init__(self, link: ServerLink, url: str, bytes_max: int) -> None:
        super().__init__(url, bytes_max)
        self.link = link
        self.event: anyio.Event | None = None

    def expire(self) -> None:
        """The deadline has passed: notify the server and the waiting task."""
        if not self.done:
            self.link.cancel(self)
            self._finish(errors.DeadlineExceeded(f"{self.url} did not respond in time"))
            self.link.wake()

    def _finish(self, error: ApiError | None) -> None:
        super()._finish(error)
        if self.event is not None:
            self.link.woken += 1
            self.event.set()


class StreamCall(ClientStream):
    """Any number of messages both ways. After `ended` no more arrive; `error` is then the reason, None after an OK."""

    __slots__ = ("arrival", "drained", "ended", "error", "inbox", "link", "url")

    def __init__(self, link: ServerLink, url: str, bytes_max: int) -> None:
        super().__init__()
        self.link = link
        self.url = url
        self.inbox = MessageDecoder(bytes_max)
        self.ended = False
        self.error: Exception | None = None
        self.arrival: anyio.Event | None = None
        self.drained: anyio.Event | None = None

    def on_headers(self, head: Head, end: bool) -> None:
        refused = refusal(head, self.url)
        if refused is not None:
            self._stop(refused)
        elif end:
            self._finish(status_error(head))
        else:
            self.inbox.encoding = head.encoding

    def on_data(self, payload: bytes, end: bool) -> None:
        try:
            consumed = self.inbox.feed(payload)
        except ApiError as error:
            self._stop(error)
            return
        if consumed:
            self.consume(consumed)
        if end:
            self._finish(status_error(_NO_TRAILERS))
        elif self.inbox.messages:
            self._wake()

    def on_trailers(self, head: Head) -> None:
        error = status_error(head)
        if error is None and self.inbox.incomplete:
            error = StatusError(StatusCode.INTERNAL, "server sent the status OK in the middle of a message")
        self._finish(error)

    def on_lost(self, ending: Ending) -> None:
        self._finish(lost_error(self.url, ending))

    def on_drained(self) -> None:
        if self.drained is not None:
            self.drained.set()
            self.drained = None

    def _stop(self, error: ApiError) -> None:
        if self.connection is not None:
            self.connection.cancel(self)
        self._finish(error)

    def close(self) -> None:
        """The client wants no more messages; those received but not taken are dropped."""
        self.inbox.messages.clear()
        self._finish(anyio.ClosedResourceError())

    def _finish(self, error: Exception | None) -> None:
        if self.ended:
            return
        self.error = error
        self.ended = True
        self.on_drained()
        self._wake()

    def _wake(self) -> None:
        if self.arrival is not None:
            self.link.woken += 1
            self.arrival.set()
            self.arrival = None


_NO_TRAILERS = Head(200, "", "", -1, "")
