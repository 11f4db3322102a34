"""An HTTP/1.1 connection of the gateway without a socket: bytes in, responses out; the test sets the clock."""

from __future__ import annotations

import h11

from tests.plugins.frontend.etcd.peer import EchoMember
from trimaran_etcd.context import OVERHEAD_BYTES, CallContext
from trimaran_etcd.deadlines import DeadlineWheel
from trimaran_etcd.gateway.origins import Origins
from trimaran_etcd.gateway.queue import SliceQueue
from trimaran_etcd.gateway.site import Site
from trimaran_etcd.h2.shared_limits import SharedLimits, SharedUsage
from trimaran_etcd.http1 import Http1Connection

RECEIVE_BYTES_MAX = 2 * 1024 * 1024


class Bench:
    def __init__(
        self,
        member: EchoMember,
        usage: SharedUsage | None = None,
        methods: tuple[str, ...] = ("GET",),
        origins: Origins | None = None,
    ) -> None:
        self.now = 1000.0
        self.wheel = DeadlineWheel()
        self.queue = SliceQueue()
        request_bytes = RECEIVE_BYTES_MAX - OVERHEAD_BYTES
        context = CallContext(member.log, request_bytes, self.wheel, lambda: self.now, lambda: None, self.queue)
        self.site = Site(member, context, origins)
        self.usage = usage or SharedUsage(SharedLimits())
        self.connection = self.connect()
        self._client = h11.Connection(h11.CLIENT)
        self._methods = methods
        self._body = b""
        self._status = 0
        self._asked = False

    def connect(self, common_name: str = "") -> Http1Connection:
        return Http1Connection(self.site, self.usage, lambda: None, "peer:1", common_name)

    def send(self, data: bytes, turns: int = 10_000) -> int:
        """Give bytes to the server, then turns until it has handled them; return the number of turns."""
        self.connection.receive(data, self.now)
        taken = 1
        while self.connection.more and taken < turns:
            self.connection.proceed(self.now)
            taken += 1
        while self.queue:
            self.queue.step()
        return taken

    def pass_time(self, seconds: float) -> None:
        self.now += seconds
        self.wheel.expire(self.now)

    def take(self) -> bytes:
        """The server's output, as for a socket that is always writable."""
        connection = self.connection
        data = b"".join(connection.out)
        connection.out.clear()
        connection.out_bytes = 0
        connection.on_sent()
        return data

    def _feed(self, data: bytes) -> None:
        if data:  # empty data would mean the end
            self._client.receive_data(data)

    def answers(self) -> list[tuple[int, bytes]]:
        """(status, body) of each complete response since the last call."""
        self._feed(self.take())
        found = []
        while True:
            if not self._asked:
                method = self._methods[0]
                self._client.send(h11.Request(method=method, target="/", headers=[("host", "x")]))
                self._client.send(h11.EndOfMessage())
                self._asked = True
            event = self._client.next_event()
            if isinstance(event, h11.Response):
                self._status = event.status_code
            elif isinstance(event, h11.Data):
                self._body += bytes(event.data)
            elif isinstance(event, h11.EndOfMessage):
                found.append((self._status, self._body))
                self._body = b""
                left, _ = self._client.trailing_data
                self._client = h11.Connection(h11.CLIENT)
                self._feed(left)
                self._asked = False
            elif not isinstance(event, h11.InformationalResponse):
                return found
