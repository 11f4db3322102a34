"""One endpoint: calls and streams over one connection, which is opened when needed, and again after it was lost.

Owns the current link. Callers that need a connection at the same time share one dial. If the server closes a link
gracefully, its running calls finish, and new calls use a new link. Knows nothing of other endpoints, retries or tokens.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from pathlib import Path

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, StatusCode
from trimaran_client.life.detached import check_not_abandoned
from trimaran_client.life.tasks import Starter, Tasks
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.calls import StreamCall, UnaryCall
from trimaran_client.remote.dialling import dial
from trimaran_client.remote.endpoint import ServerEndpoint
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_client.remote.grpc import GZIP_BYTES_MIN, framed
from trimaran_client.remote.link import ServerLink
from trimaran_client.remote.settings import ChannelSettings
from trimaran_h2.requests import Metadata
from trimaran_support.addresses import Address, Addresses
from trimaran_support.dial_errors import DialFailed

__all__ = ["Channel", "ChannelStream", "Metadata"]

#: A stream's `send` waits while more than this is still unsent.
OUTBOX_BYTES_MAX = 256 * 1024
_GZIP = ("grpc-encoding", "gzip")
_UNKNOWN_ENCODING = "Decompressor is not installed"
_SILENT = "the connection was idle, and the server did not acknowledge a PING"
#: If the reply to a PING on an idle connection takes longer than this, another connection is dialled in addition.
_REDIAL_AFTER_S = 0.25
_CLOSED = "this client has closed the connection"
#: The text in a server's GOAWAY to a client that sends PINGs more often than allowed.
_TOO_MANY_PINGS = "too_many_pings"


class _Dialling:
    """One attempt to connect, and its result: a link, or the reason for the failure."""

    __slots__ = ("done", "link", "reason", "scope")

    def __init__(self) -> None:
        self.done = anyio.Event()
        self.scope = anyio.CancelScope()
        self.link: ServerLink | None = None
        self.reason = "dialling was cancelled"


@dataclass(slots=True)
class _Check:
    """A PING for a silent link, which a firewall may have forgotten.

    Writes wait until it is `done`, because they could not be retried. `reads` are sent meanwhile.
    """

    done: anyio.Event = field(default_factory=anyio.Event)
    reads: list[UnaryCall] = field(default_factory=list)


class Channel:
    """The connection to one endpoint. Its tasks run in `tasks`, the owner's task group."""

    def __init__(
        self, endpoint: ServerEndpoint, settings: ChannelSettings, tasks: Starter, addresses: Addresses | None = None
    ) -> None:
        if endpoint.path:
            with suppress(FileNotFoundError):  # the working directory was deleted
                endpoint = endpoint._replace(path=str(Path(endpoint.path).absolute()))  # the program may change it
        self.endpoint = endpoint
        #: The Unix socket's file as it was before `after_dial` accepted the current link, if there is one.
        self.socket_file: os.stat_result | None = None
        self._dial_error: NotSent | None = None
        self.settings = settings
        self._tasks = tasks
        self._addresses = addresses or Addresses(endpoint.place, tasks.start_soon)
        self._dialled_at = -inf
        self._link: ServerLink | None = None
        self._links: dict[ServerLink, None] = {}
        self._dialling: _Dialling | None = None
        self._check: _Check | None = None
        self._closed = False
        self._compresses = settings.gzip
        self._keepalive_interval_s = settings.keepalive_interval_s

    @property
    def connected(self) -> bool:
        return self._link is not None and self._link.accepting

    @property
    def last_error(self) -> ApiError | None:
        """Why there is no connection; None if there is one, or if none was needed yet."""
        if self._link is not None and self._link.lost:
            return ConnectionLost(self.endpoint.url, self._link.lost)
        return self._dial_error

    async def connect(self) -> None:
        """Connect if not connected. Raises NotSent. If cancelled, dialling continues for other waiting callers."""
        if self.connected:
            await anyio.lowlevel.checkpoint()
        else:
            await self._dialled()

    async def wait_lost(self) -> None:
        """Wait until the current connection accepts no more calls: it is lost, or the server is closing it."""
        if self._link is None:
            await anyio.lowlevel.checkpoint()
        else:
            await self._link.gone.wait()

    # ---- calls

    async def unary(
        self,
        path: str,
        request: bytes,
        metadata: Metadata = (),
        timeout_s: float | None = None,
        response_bytes_max: int = 0,
        *,
        read_only: bool = False,
    ) -> bytes:
        """One request, one response, both encoded; connects if needed. Raises ApiError.

        `timeout_s` includes connecting, and is sent to the server; raises DeadlineExceeded. If cancelled, the server is
        notified. `response_bytes_max` lowers `receive_bytes_max` for this call, unless it is 0.
        """
        settings = self.settings
        compresses = self._compresses and len(request) >= GZIP_BYTES_MIN
        body = framed(request, settings.send_bytes_max, gzip=compresses)
        link, check = self._link, None
        if link is None or not link.connection.accepting or link.is_silent:
            if read_only and link is not None and link.accepting:
                check = self._start_check()
            else:
                link, timeout_s = await self._usable_link(timeout_s)
                check_not_abandoned()
        bytes_max = settings.receive_bytes_max
        call = UnaryCall(
            link, self.endpoint.url, response_bytes_max if 0 < response_bytes_max < bytes_max else bytes_max
        )
        link.connection.open(call, path, (*metadata, _GZIP) if compresses else metadata, timeout_s, body, end=True)
        link.flush()
        if check is not None:
            check.reads.append(call)
        if call.done:
            await anyio.lowlevel.checkpoint()
        else:
            if timeout_s is not None:
                link.deadlines.add(call, SYSTEM.monotonic() + timeout_s)
            try:
                await link.wait(call)
            except BaseException:
                if not call.done:
                    link.cancel(call)
                raise
            finally:
                if timeout_s is not None:
                    link.deadlines.remove(call)
        if call.error is not None:
            if compresses and call.error.code is StatusCode.UNIMPLEMENTED and _UNKNOWN_ENCODING in call.error.text:
                self._compresses = False  # etcd before 3.5 does not support gzip, and rejects the request unread
                return await self.unary(path, request, metadata, timeout_s, response_bytes_max, read_only=read_only)
            raise call.error
        assert call.message is not None
        return call.message

    async def open(self, path: str, metadata: Metadata = (), timeout_s: float | None = None) -> ChannelStream:
        """Start a call with any number of messages. A checkpoint only if it needs a link. Raises NotSent."""
        link = self._link
        if link is None or not link.connection.accepting or link.is_silent:
            link, timeout_s = await self._usable_link(timeout_s)
        call = StreamCall(link, self.endpoint.url, self.settings.receive_bytes_max)
        link.connection.open(call, path, metadata, timeout_s, b"", end=False)
        link.flush()
        link.resume()
        if call.ended and call.error is not None:
            raise call.error
        return ChannelStream(call, self.settings)

    # ---- connecting

    async def _dialled(self) -> ServerLink:
        """The current link, or a new one. All waiting callers share one task that dials."""
        if self._closed:
            raise NotSent(self.endpoint.url, _CLOSED)
        dialling = self._dialling or self._start_dialling()
        await dialling.done.wait()
        link = dialling.link
        if link is None or not link.accepting:
            raise NotSent(
                self.endpoint.url, dialling.reason if link is None else link.lost or "the server is going away"
            )
        return link

    async def _usable_link(self, timeout_s: float | None) -> tuple[ServerLink, float | None]:
        """A new link, or the current one once it has replied to a PING; and the remaining time. Raises NotSent."""
        get_link = self._confirmed if self.connected else self._dialled
        if timeout_s is None:
            return await get_link(), None
        ends_at = SYSTEM.monotonic() + timeout_s
        with anyio.move_on_after(timeout_s):
            return await get_link(), max(ends_at - SYSTEM.monotonic(), 0.001)
        # The last retry of a call may have too little time to find the cause again.
        earlier = "" if self._dial_error is None else f"{self._dial_error.reason}; then "
        raise NotSent(self.endpoint.url, f"{earlier}no connection within {timeout_s:g} s")

    async def _confirmed(self) -> ServerLink:
        await self._start_check().done.wait()
        if self._link is None or not self._link.accepting:
            raise NotSent(self.endpoint.url, _SILENT)
        return self._link

    def _start_check(self) -> _Check:
        assert self._link is not None
        if self._check is None:
            self._check = _Check()
            self._tasks.start_soon(self._run_check, self._link, self._check)
        return self._check

    async def _run_check(self, link: ServerLink, check: _Check) -> None:
        silent_since = link.received_at
        try:
            if link.is_silent and not await link.responds(_REDIAL_AFTER_S):
                await self._race_with_new_link(link)
            if link.is_silent and link.received_at == silent_since:  # after a pause, even the reply may be old
                link.retire(_SILENT)
                link.lose_streams(check.reads, _SILENT)
        finally:
            self._check = None
            check.done.set()

    async def _race_with_new_link(self, link: ServerLink) -> None:
        """Wait until the link replies, is replaced, or has taken too long."""

        async def wait_gone() -> None:
            await link.gone.wait()
            racing.cancel()

        self.reconnect(0)
        with anyio.CancelScope() as racing:
            async with Tasks(racing) as tasks:
                tasks.start_soon(wait_gone)
                if await link.responds(self.settings.keepalive_timeout_s) and link.accepting and self._dialling:
                    self._dialling.scope.cancel()

    def reconnect(self, interval_s: float) -> None:
        """Move to a new connection, which may reach another member, unless the last was dialled within `interval_s`.

        The current one is used until then, and its running calls finish.
        """
        if self.connected and self._dialling is None and SYSTEM.monotonic() - self._dialled_at >= interval_s:
            self._addresses.rotate()
            self._start_dialling()

    def spare(self) -> Channel:
        """Another channel to the endpoint, which the caller must close."""
        self._addresses.rotate()
        return Channel(self.endpoint, self.settings, self._tasks, self._addresses)

    def _start_dialling(self) -> _Dialling:
        self._dialling, self._dialled_at = _Dialling(), SYSTEM.monotonic()
        self._tasks.start_soon(self._dial, self._dialling)
        return self._dialling

    async def _dial(self, dialling: _Dialling) -> None:
        timeout_s = self.settings.dial_timeout_s
        try:
            with dialling.scope:
                if self.settings.before_dial is not None:
                    await self.settings.before_dial(self.endpoint)
                dialling.scope.deadline = anyio.current_time() + timeout_s
                dialling.reason = f"looking up {self.endpoint.host!r} took longer than {timeout_s:g} s"
                addresses = await self._addresses.get()
                dialling.reason = f"no connection within {timeout_s:g} s"
                dialling.link = await self._established(addresses)
                self._move_to(dialling.link)
        except DialFailed as error:
            dialling.reason = str(error)
        except BaseException:
            dialling.reason = "dialling was cancelled"
            raise
        finally:
            if self._closed:
                dialling.reason = _CLOSED
            if dialling.link is None and not self.connected:
                self._link = None
                self._dial_error = NotSent(self.endpoint.url, dialling.reason)
            self._dialling = None
            dialling.done.set()

    def _move_to(self, link: ServerLink) -> None:
        old, self._link, self._dial_error = self._link, link, None
        self._dialled_at = SYSTEM.monotonic()
        if old is not None and old.accepting:
            old.retire("the client has moved to a new connection")
            old.replaced.set()

    def _tls_context(self) -> ssl.SSLContext | None:
        try:
            return self.settings.tls_context(self.endpoint)
        except ValueError as error:
            raise DialFailed(str(error)) from error

    async def _established(self, addresses: list[Address]) -> ServerLink:
        """A link whose server has sent its settings. Raises DialFailed."""
        if self._link is not None and _TOO_MANY_PINGS in self._link.connection.goaway_text:
            self._keepalive_interval_s *= 2
        sock, tls = await dial(self.endpoint, self._tls_context(), addresses)
        new_connection = partial(self.settings.new_connection, self.endpoint)
        link = ServerLink(sock, tls, new_connection, self._keepalive_interval_s, self.settings.keepalive_timeout_s)
        self._tasks.start_soon(self._run, link)
        self._links[link] = None
        try:
            await link.ready.wait()
            socket_file = _socket_file(self.endpoint)  # a later one may be that of a server which was never checked
            if self.settings.after_dial is not None and not link.lost:
                self.settings.after_dial(self.endpoint)
        except BaseException:
            link.close("dialling was cancelled")
            raise
        if link.lost:
            raise DialFailed(link.lost)
        self.socket_file = socket_file
        return link

    async def _run(self, link: ServerLink) -> None:
        try:
            await link.run()
        finally:
            del self._links[link]

    # ---- closing

    def close(self) -> None:
        """End all calls with ConnectionLost, permanently. Not a checkpoint."""
        self._closed = True
        if self._dialling is not None:
            self._dialling.scope.cancel()
        for link in list(self._links):
            link.close(_CLOSED)

    def retire(self) -> None:
        """Accept no more calls, permanently; running calls finish. Not a checkpoint."""
        self._closed = True
        if self._dialling is not None:
            self._dialling.scope.cancel()
        for link in list(self._links):
            link.retire(_CLOSED)

    async def aclose(self) -> None:
        """`close`, and wait until all its tasks have ended."""
        links = list(self._links)
        self.close()
        await anyio.lowlevel.checkpoint()
        for link in links:
            await link.closed.wait()


class ChannelStream:
    """A call with any number of messages each way. Ends when `receive` raises, or with `close`."""

    def __init__(self, call: StreamCall, settings: ChannelSettings) -> None:
        self._call = call
        self._settings = settings

    async def send(self, message: bytes) -> None:
        """Send a message. Waits, and is a checkpoint, only if too much is still unsent.

        Raises the reason if the stream has ended: ApiError, or anyio.EndOfStream; ClosedResourceError after
        `half_close` or `close`. If cancelled, it has sent nothing.
        """
        body = framed(message, self._settings.send_bytes_max, gzip=False)
        call = self._call
        while call.outbox_bytes > OUTBOX_BYTES_MAX and not call.ended:
            if call.drained is None:
                call.drained = anyio.Event()
            call.waiting = True
            await call.drained.wait()
        if call.ended:
            raise call.error or anyio.EndOfStream
        if call.last_queued:
            raise anyio.ClosedResourceError
        call.queue(body, end=False)
        call.link.flush()

    def send_now(self, message: bytes) -> None:
        """Send a short message without waiting. It is dropped if the stream has ended, which `receive` reports."""
        if not self._call.ended:
            self._call.queue(framed(message, self._settings.send_bytes_max, gzip=False), end=False)
            self._call.link.flush()

    def survive_ping_timeout(self) -> None:
        """Keep the stream open even if its connection fails a PING."""
        self._call.link.survive_ping_timeout(self._call)

    @property
    def is_retired(self) -> bool:
        """Whether its connection accepts no new calls."""
        return not self._call.link.accepting

    async def wait_replaced(self) -> None:
        """Wait until its channel has moved to a new connection."""
        await self._call.link.replaced.wait()

    async def receive(self) -> bytes:
        """The next message. Raises anyio.EndOfStream after an OK status, ApiError otherwise. Cancelling loses nothing.

        Not a checkpoint if a message has already arrived.
        """
        call = self._call
        while not call.inbox.messages:
            if call.ended:
                await anyio.lowlevel.checkpoint()
                raise call.error or anyio.EndOfStream
            if call.arrival is None:
                call.arrival = anyio.Event()
            await call.arrival.wait()
        message, consumed = call.inbox.take()
        if consumed and not call.remote_closed:
            call.consume(consumed)
            call.link.flush()
        return message

    def half_close(self) -> None:
        """Send no more messages; the server may continue. Not a checkpoint."""
        call = self._call
        if not (call.ended or call.last_queued):
            call.queue(b"", end=True)
            call.link.flush()

    def close(self) -> None:
        """End the stream. Tasks waiting in `receive` or `send` get ClosedResourceError. Not a checkpoint."""
        call = self._call
        if not call.ended:
            call.link.cancel(call)
            call.close()


def _socket_file(endpoint: ServerEndpoint) -> os.stat_result | None:
    with suppress(OSError):  # the file was deleted
        return os.stat(endpoint.path) if endpoint.path else None
    return None
