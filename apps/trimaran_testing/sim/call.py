"""A client's call as the member sees it. Responses travel to the client, and are lost if either side dies first."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from trimaran.api.errors import ApiError, from_status
from trimaran_client.remote.failures import ConnectionLost

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

#: The number of messages on their way to a client above which the member must wait.
_ROOM = 8


class SimCall:
    """Both ends of a call. The client's `on_message` gets each message; `on_end` gets the error for its end, once."""

    def __init__(
        self,
        host: Host,
        path: str,
        on_message: Callable[[bytes], None],
        on_end: Callable[[ApiError], None],
        user: str = "",
    ) -> None:
        """It carries the token of `user`, if that user has signed in."""
        self.path = path
        self.metadata: Mapping[str, str] = host.world.access.metadata(user)
        self._user = user
        self.peer = "client"
        self.common_name = ""
        self.cancelled = False
        self.on_cancel: Callable[[], None] | None = None
        self.on_writable: Callable[[], None] | None = None
        self._host = host
        self._life = host.life
        self._on_message = on_message
        self._on_end = on_end
        self._ended = False
        self._client_ended = False
        self._on_its_way = 0
        self._arrives_us = 0
        self._stream: Any = None

    # The member's side.

    def reply(self, message: bytes) -> None:
        if not self._over:
            host = self._host
            host.guard.passing("reply")
            if self.path.endswith("/Put"):
                host.world.access.acknowledged[host.slot, host.life] += 1
            self._carry(self._on_message, message)
            self._end(0, "")

    def send(self, message: bytes) -> bool:
        if self._over:
            return True
        self._host.guard.passing("reply")
        self._on_its_way += 1
        self._carry(self._arrived, message)
        return self._on_its_way < _ROOM

    def finish(self) -> None:
        self.fail(0, "")

    def fail(self, code: int, text: str) -> None:
        if not self._over and not self._host.guard.crashed:
            self._end(code, text)

    @property
    def _over(self) -> bool:
        return self._ended or self.cancelled

    def _end(self, code: int, text: str) -> None:
        self._ended = True
        self._host.calls.pop(self, None)
        self._carry(self._told_end, from_status(code, text))

    def _carry(self, call: Callable[..., None], *args: Any) -> None:
        """Send to the client, in order."""
        world = self._host.world
        self._arrives_us = max(self._arrives_us, world.loop.now_us + world.network.delay_us())
        world.loop.at(self._arrives_us, call, *args)

    def _arrived(self, message: bytes) -> None:
        self._on_its_way -= 1
        if not self._client_ended:
            self._on_message(message)
        if self.on_writable is not None and self._on_its_way < _ROOM // 2:
            self._host.enter(self._life, self._writable)

    def _writable(self) -> None:
        if self.on_writable is not None and not self._over:
            self.on_writable()

    def _told_end(self, error: ApiError) -> None:
        if not self._client_ended:
            self._client_ended = True
            if self._user:
                self._host.world.access.refused(self._host, self._user, error)
            self._on_end(error)

    # The client's side.

    def send_request(self, message: bytes) -> None:
        """Send the request of a call with one message from the client. It is lost if the member does not serve."""
        world = self._host.world
        world.loop.after(world.network.delay_us(), self._start_if_serving, message)

    def _start_if_serving(self, message: bytes) -> None:
        if self._host.serving:
            self.start(message)

    def start(self, message: bytes) -> None:
        """The request has arrived at a serving member: a call with one message from the client."""
        if self.path.endswith("/Alarm"):
            self._host.world.observer.alarms.requested(message)
        self._enter(self._begin, message)

    def open(self, message: bytes) -> None:
        """The same for a call with a stream from the client, and its first message."""
        self._enter(self._begin_stream, message)

    def _enter(self, begin: Callable[[bytes], None], message: bytes) -> None:
        if self.cancelled:
            return
        host = self._host
        self._life = host.life
        host.calls[self] = None  # breaks if the process dies, even before it has read the request
        host.enter(host.life, begin, message)

    def _begin(self, message: bytes) -> None:
        host = self._host
        if not host.world.weather.has_traces:
            host.node.methods[self.path].start(self, message)
            return
        traces = host.member.start_tracing(lambda: host.world.loop.now_us)
        traces.current = traces.begin()
        try:
            host.node.methods[self.path].start(self, message)
        finally:
            traces.current = None

    def _begin_stream(self, message: bytes) -> None:
        self._stream = self._host.node.methods[self.path].start(self)
        self._stream.on_message(message)

    def say(self, message: bytes) -> None:
        """The client's next message on its stream."""
        world = self._host.world
        world.loop.after(world.network.delay_us(), self._host.enter, self._life, self._hear, message)

    def _hear(self, message: bytes) -> None:
        if self._stream is not None and not self._over:
            self._stream.on_message(message)

    def abandon(self) -> None:
        """The client has disconnected, which the member notices later. `on_end` is not called any more."""
        if not self._client_ended:
            self._client_ended = True
            world = self._host.world
            world.loop.after(world.network.delay_us(), self._cancel_arrived)

    def _cancel_arrived(self) -> None:
        if self in self._host.calls:
            self._host.enter(self._life, self._cancel)
        else:
            self.cancelled = True

    def _cancel(self) -> None:
        if not self._over:
            self.cancelled = True
            self._host.calls.pop(self, None)
            if self.on_cancel is not None:
                self.on_cancel()

    def broken(self) -> None:
        """The member's process has died, and its connections are lost."""
        self._ended = True
        self._carry(self._told_end, ConnectionLost(self._host.address, "connection reset by peer"))
