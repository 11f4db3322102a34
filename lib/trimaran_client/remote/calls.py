"""Running calls on one link: handles the frames of their responses, and wakes the waiting task.

A call creates an event only if its task has to wait.
"""

from __future__ import annotations

import anyio

from trimaran.api import errors
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran_client.remote.grpc import Head, MessageDecoder, refusal, status_error
from trimaran_client.remote.link import ServerLink
from trimaran_client.remote.unary import NO_TRAILERS, UnaryResponse, lost_error
from trimaran_h2.client_stream import ClientStream, Ending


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
            self._finish(status_error(NO_TRAILERS))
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
