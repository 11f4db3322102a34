"""A connection on which the calling thread does its own I/O, for one call at a time. It needs no event loop.

The blocking client (../blocking/pool.py) and short commands (first_attempt.py) use it.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from trimaran.api.errors import ApiError, DeadlineExceeded
from trimaran.clock import monotonic
from trimaran.platforms import select
from trimaran_client.process.system import NO_SIGNAL, SharedSocket
from trimaran_client.remote.endpoint import ServerEndpoint
from trimaran_client.remote.grpc import framed
from trimaran_client.remote.settings import ChannelSettings
from trimaran_client.remote.unary import UnaryResponse
from trimaran_h2.requests import Metadata

if TYPE_CHECKING:
    from trimaran_support.tls_files import TlsPipe

_READ_BYTES: Final = 64 * 1024
#: Enough for what the buffer of a socket holds.
_LATE_READS_MAX: Final = 8
_POLL_S_MAX: Final = 3600.0


class ThreadConnection:
    """Takes a connected, non-blocking socket; `tls` has completed its handshake."""

    def __init__(
        self, sock: SharedSocket, endpoint: ServerEndpoint, settings: ChannelSettings, tls: TlsPipe | None = None
    ) -> None:
        self.socket = sock
        self._url, self._settings, self._tls = endpoint.url, settings, tls
        self.http2 = settings.new_connection(endpoint, lambda: None, monotonic())
        if tls is not None:  # the server's settings may have come with the end of the handshake
            self._receive(tls.read())
        self._poll = select.poll()
        self._poll.register(self.socket, select.POLLIN)
        self._unsent, self._sent_bytes = b"", 0
        #: The text of the socket's first error.
        self._failure = ""

    @property
    def is_reusable(self) -> bool:
        return self.http2.accepting and not (self._unsent or self.http2.streams)

    def shake_hands(self, ends_at: float) -> bool:
        """A server at its limit closes a new connection, and the outcome of a request on it would be unknown."""
        while self.http2.accepting and not self.http2.established and (now := monotonic()) < ends_at:
            self._exchange(ends_at - now)
        return self.http2.established and self.http2.accepting

    def call(
        self, path: str, request: bytes, metadata: Metadata, ends_at: float, kind: type[UnaryResponse] = UnaryResponse
    ) -> bytes | ApiError:
        """The error is returned, so that any exception is an interruption or an invalid request."""
        settings, http2, now = self._settings, self.http2, monotonic()
        call = kind(self._url, settings.receive_bytes_max)
        body = framed(request, settings.send_bytes_max, gzip=False)
        http2.open(call, path, metadata, None if ends_at == inf else ends_at - now, body, end=kind.whole_request)
        silent_at, has_pinged = now + settings.keepalive_interval_s, False
        while not call.done:
            has_received = self._exchange(min(ends_at, silent_at) - now)
            if call.done:
                break
            if (now := monotonic()) >= min(ends_at, silent_at):
                # After a slow signal handler, the wait ends without looking at what has arrived meanwhile.
                for _ in range(_LATE_READS_MAX):
                    if call.done or not self._exchange(0):
                        break
                    has_received = True
            if now >= ends_at and not call.done:
                return DeadlineExceeded()
            if has_received:
                silent_at, has_pinged = now + settings.keepalive_interval_s, False
            elif now >= silent_at and has_pinged:
                self._lose(f"the server did not acknowledge a PING within {settings.keepalive_timeout_s:g} s")
            elif now >= silent_at:
                http2.ping()
                silent_at, has_pinged = now + settings.keepalive_timeout_s, True
        if call.error is not None:
            return call.error
        assert call.message is not None
        return call.message

    def _exchange(self, timeout_s: float) -> bool:
        """Send what the socket takes, and wait for it once. Returns whether anything has arrived."""
        http2, was_blocked = self.http2, bool(self._unsent)
        while data := self._unsent or self._take_output():
            try:
                size = self.socket.send(data, NO_SIGNAL)
            except BlockingIOError:
                size = 0
            except OSError as error:
                self._note_failure(error)
                self.socket.end()  # what has arrived can still be read, and may say whether the request was applied
                size = 0
            self._unsent = data[size:]
            self._sent_bytes += size if self._tls is None else 0
            if self._unsent or not (http2.ready or was_blocked):
                break
            http2.pump()
        if was_blocked or self._unsent:
            self._poll.modify(self.socket, select.POLLIN | (select.POLLOUT if self._unsent else 0))
        events = self._poll.poll(1000 * min(max(timeout_s, 0), _POLL_S_MAX))
        if not events or events[0][1] == select.POLLOUT:
            return False
        try:
            data = self.socket.recv(_READ_BYTES)
        except BlockingIOError:  # poll may report data that then fails its checksum
            return False
        except OSError as error:
            self._note_failure(error)
            data = b""
        tls = self._tls
        if tls is not None and data:
            tls.feed(data)
        self._receive(data if tls is None else tls.read())
        if not data or (tls is not None and tls.closed):
            self._lose(self._failure or "the server closed the connection")
        elif tls is not None and tls.failure is not None:
            self._lose(f"TLS: {tls.failure}")
        return True

    def _note_failure(self, error: OSError) -> None:
        """The socket's methods are in C, so an error with a frame below its caller is a signal handler's."""
        if error.__traceback__ is not None and error.__traceback__.tb_next is not None:
            raise error
        raise_if_from_handler(error)
        self._failure = self._failure or str(error.strerror)

    def _take_output(self) -> bytes:
        data = self.http2.take_output()
        if self._tls is None or self._tls.failure is not None:
            return data if self._tls is None else b""
        self._sent_bytes += len(data)  # from now on, the server may have them
        return self._tls.send(data)

    def _receive(self, data: bytes) -> None:
        if data:
            self.http2.receive(data, monotonic())

    def _lose(self, reason: str) -> None:
        self.http2.lose(reason, self._sent_bytes)


def raise_if_from_handler(error: OSError) -> None:
    """A signal handler's TimeoutError is an OSError too, but has no number."""
    if error.errno is None:
        raise error
