"""One stream of a client: its states, how it ended, and the sending half of flow control.

Pure. Knows nothing of gRPC: subclasses get the received data through the `on_` methods.
Invariants: `outbox_bytes` is the total size of `outbox`; nothing is queued after `queue(..., end=True)`.
Source: RFC 9113 sections 5.1, 5.2, 6.9.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Final

from trimaran_h2.connection import Outbox
from trimaran_h2.frames import window_update_frame
from trimaran_h2.requests import Metadata

if TYPE_CHECKING:
    from trimaran_h2.client import ClientConnection

#: The request of a stream that has no id yet: path, metadata, and `timeout_s`.
Request = tuple[str, Metadata, float | None]
NEVER: Final = 2**63


@dataclass(frozen=True, slots=True)
class Ending:
    """Why a stream ended before its response did.

    `unprocessed`: the request certainly had no effect. `reset_code`: the code in the peer's RST_STREAM, or None without
    one. `malformed`: the peer violated the protocol in this stream, and we reset it.
    """

    text: str
    unprocessed: bool = False
    reset_code: int | None = None
    malformed: bool = False


class ClientStream:
    """One stream as the frame layer sees it. `id` is 0 until it is opened."""

    __slots__ = (
        "begun_at",
        "connection",
        "consumed_bytes",
        "ended_at",
        "headed",
        "id",
        "last_queued",
        "local_closed",
        "outbox",
        "outbox_bytes",
        "remote_closed",
        "request",
        "send_window",
        "taken_bytes",
        "waiting",
    )

    #: Whether the server processes such a request only when it is complete.
    whole_request: ClassVar[bool] = False

    def __init__(self) -> None:
        self.connection: ClientConnection[Any] | None = None
        self.id = 0
        self.send_window = 0
        #: The positions in the connection's output where this request begins and ends.
        self.begun_at = self.ended_at = NEVER
        self.headed = False
        self.last_queued = False
        self.local_closed = False
        self.remote_closed = False
        #: Bytes that were received and not returned to the window yet, and how many of these are consumed.
        self.taken_bytes = 0
        self.consumed_bytes = 0
        self.outbox: Outbox | None = None
        self.outbox_bytes = 0
        self.request: Request | None = None
        self.waiting = False

    # Called for the layer above.

    def on_headers(self, head: Any, end: bool) -> None:
        """The response has started; `end` if it is already complete."""

    def on_data(self, payload: bytes, end: bool) -> None:
        """DATA has arrived, without its padding. It counts against the stream's window until `consume`."""

    def on_trailers(self, head: Any) -> None:
        """The response is complete."""

    def on_lost(self, ending: Ending) -> None:
        """The stream ended before its response did. Nothing more arrives, and nothing can be sent."""

    def on_drained(self) -> None:
        """The outbox has drained since `waiting` was set."""

    # Called by the layer above.

    def consume(self, size: int) -> None:
        """This number of bytes of DATA was processed: the peer may send as many more."""
        self.consumed_bytes += size
        connection = self.connection
        if connection is None or self.consumed_bytes * 2 <= connection.limits.stream_window_bytes or self.remote_closed:
            return
        connection.write(window_update_frame(self.id, self.consumed_bytes))
        self.taken_bytes -= self.consumed_bytes
        self.consumed_bytes = 0

    def queue(self, data: bytes, *, end: bool) -> None:
        """Send as DATA, now or when the window allows. `end` marks the last part, which may be empty."""
        assert not self.last_queued
        self.last_queued = end
        if data:
            if self.outbox is None:
                self.outbox = deque()
            self.outbox.append(memoryview(data))
            self.outbox_bytes += len(data)
        if self.id and self.connection is not None:
            if self.outbox_bytes:
                self.connection.pump_stream(self)
            elif end:
                self.take_frames(0)

    def take_frames(self, size_max: int) -> None:
        """Move up to `size_max` bytes of the outbox into the connection's output; the last part ends the stream."""
        connection = self.connection
        assert connection is not None
        size = min(size_max, self.outbox_bytes)
        self.outbox_bytes -= size
        self.send_window -= size
        end = self.last_queued and not self.outbox_bytes
        connection.write_data(self.id, self.outbox, size, end)
        if end:
            self.local_closed = True
            self.ended_at = connection.written

    def forget_output(self) -> None:
        self.outbox = None
        self.outbox_bytes = 0
        self.request = None
