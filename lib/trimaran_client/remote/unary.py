"""Collects the response of a call with one message, or decides on its error. Pure."""

from __future__ import annotations

from typing import ClassVar, Final

from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_client.remote.grpc import PREFIX, PREFIX_BYTES, Head, MessageDecoder, refusal, reset_error, status_error
from trimaran_h2.client_stream import ClientStream, Ending

NO_TRAILERS: Final = Head(200, "", "", -1, "")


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
                    self._finish(status_error(NO_TRAILERS))
                return
        if payload:
            try:
                self._gather(payload)
            except ApiError as error:
                self._stop(error)
                return
        if end:
            self._finish(status_error(NO_TRAILERS))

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

    def _stop(self, error: ApiError | None) -> None:
        """Ignore the rest of this response."""
        if self.connection is not None:
            self.connection.cancel(self)
        self._finish(error)

    def _finish(self, error: ApiError | None) -> None:
        self.error = error
        self.done = True


class FirstResponse(UnaryResponse):
    """Of a stream that the client leaves open: etcd's proxy would otherwise drop the response to a lease's renewal."""

    __slots__ = ()

    whole_request: ClassVar[bool] = False

    def on_data(self, payload: bytes, end: bool) -> None:
        super().on_data(payload, end)
        if self.message is not None and not self.done:
            self._stop(None)
