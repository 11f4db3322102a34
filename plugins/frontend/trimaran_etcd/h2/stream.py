"""One stream: its remaining states after the connection has checked the order of frames, and its output.

Pure. The layer above subclasses `Stream` and overrides the `on_...` methods. One object serves a whole RPC, so a
request costs one allocation here.

Invariants: a stream is in `connection.streams` from its HEADERS until its last byte is passed on and its handler has
ended, or until it is reset; `ended` means that the handler can add nothing more; `outbox_bytes` is the size of the
outbox and of the unjoined `source` behind it, and part of `connection.pending_bytes`.
Source: RFC 9113 sections 5.1, 5.2, 8.1.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from trimaran.api.long_message import LongMessage
from trimaran_etcd.h2.shared_limits import MOVED_BYTES
from trimaran_h2.connection import Outbox
from trimaran_h2.frames import DATA, FRAME_BYTES_DEFAULT, FRAME_HEAD, ErrorCode, reset_frame

if TYPE_CHECKING:
    from trimaran_etcd.h2.connection import Connection

#: Shorter messages are joined while they wait: each separate one costs 250 additional bytes.
JOINED_BYTES: Final = 1024


class Stream:
    """The frame layer's part of one stream.

    `send_window` may be negative after the peer has reduced its windows (6.9.2).
    """

    __slots__ = (
        "connection",
        "ended",
        "held_bytes",
        "id",
        "moved_bytes",
        "outbox",
        "outbox_bytes",
        "remote_closed",
        "send_window",
        "source",
        "trailers",
        "uncredited_bytes",
        "waiting",
    )

    def __init__(self, connection: Connection[Any], stream_id: int, remote_closed: bool) -> None:
        self.connection = connection
        self.id = stream_id
        self.remote_closed = remote_closed
        self.send_window = connection.peer_window_bytes
        self.ended = False
        self.held_bytes = 0
        self.uncredited_bytes = 0
        self.outbox: Outbox | None = None
        self.outbox_bytes = 0
        self.source: LongMessage | None = None
        self.trailers: bytes | None = None
        self.waiting = False

    # Overridden by the layer above.

    def on_data(self, payload: bytes, end: bool) -> None:
        """DATA has arrived, without padding. `end` is True for the last frame, whose payload may be empty."""

    def on_lost(self) -> None:
        """The stream is closed: reset by either side, or its connection has ended. Nothing more can be sent."""

    def on_drained(self) -> None:
        """The outbox has drained after `queue` returned False."""

    def on_stopping(self) -> None:
        """The server is stopping: end a call that would otherwise continue indefinitely."""

    def on_turn(self) -> None:
        """The connection can now handle this deferred request (see `Connection.defer` and `Turns`)."""

    def on_starved(self) -> None:
        """End the request: it has been arriving for too long, and its memory is needed."""

    def on_stalled(self) -> None:
        """Reset the stream: it is not being read, and its memory is needed."""
        # etcd's clients resume a watch after this code. ENHANCE_YOUR_CALM and CANCEL would end it for good.
        self.connection.abandon(self, ErrorCode.INTERNAL_ERROR)

    # Called by the layer above.

    def queue(self, data: bytes, prefix: bytes = b"") -> bool:
        """Send as DATA, now or when the windows allow it. Returns False if more than the limit is waiting.

        `prefix` is sent before `data`. It is separate so that a large message need not be copied to add a few bytes.
        """
        connection = self.connection
        size = len(prefix) + len(data)
        if (
            self.outbox_bytes == 0
            and size <= self.send_window
            and size <= connection.send_window
            and size <= FRAME_BYTES_DEFAULT
            and connection.out_bytes < connection.out_bytes_max
        ):
            connection.write(FRAME_HEAD.pack(size << 8 | DATA, 0, self.id) + prefix + data)
            connection.send_window -= size
            self.send_window -= size
            connection.progress += 1
            return True
        if size:
            if prefix:
                self._append_to_outbox(prefix)
            self._append_to_outbox(data)
            self._note_queued(size)
        if self.outbox_bytes <= connection.limits.outbox_high_bytes:
            return True
        self.waiting = True
        return False

    def queue_last(self, message: LongMessage, prefix: bytes) -> None:
        """Like `queue`, for the last data of the stream. Its parts are joined only when they can be sent."""
        size = len(prefix) + message.size
        self._append_to_outbox(prefix)
        self.source = message
        self._note_queued(size)

    def _note_queued(self, size: int) -> None:
        connection = self.connection
        self.outbox_bytes += size
        connection.wait(size)
        connection.pump_stream(self)
        if self.outbox_bytes:
            connection.usage.stream_waits(self)

    def _append_to_outbox(self, data: bytes) -> None:
        outbox = self.outbox
        if outbox is None:
            outbox = self.outbox = deque()
            self.moved_bytes = 0  # set only here, because most streams never have an outbox
        if len(data) >= JOINED_BYTES:
            outbox.append(memoryview(data))
        elif outbox and isinstance(outbox[-1], bytearray) and len(outbox[-1]) < FRAME_BYTES_DEFAULT:
            outbox[-1] += data
        else:
            outbox.append(bytearray(data))

    def end(self, trailers: bytes) -> None:
        """Send the final HEADERS (complete frames, END_STREAM set) after the queued data."""
        self.ended = True
        if self.outbox_bytes:
            self.trailers = trailers
            return
        self.connection.write(trailers)
        self._close()

    def take_frames(self, size_max: int) -> None:
        """Move up to `size_max` bytes from the outbox to the output; once it is empty, send the final HEADERS."""
        connection = self.connection
        size = min(size_max, self.outbox_bytes)
        source = self.source
        while source is not None and self.outbox_bytes - source.size < size:
            self._append_to_outbox(source.take())
        connection.write_data(self.id, self.outbox, size, end=False)
        connection.wait(-size)
        connection.note_moved(size)
        self.send_window -= size
        self.outbox_bytes -= size
        if self.outbox_bytes:
            self._note_moved(size)
            return
        connection.usage.stream_emptied(self)
        if self.trailers is not None:
            connection.write(self.trailers)
            self._close()

    def _note_moved(self, size: int) -> None:
        self.moved_bytes += size
        if self.moved_bytes >= MOVED_BYTES:
            self.moved_bytes = 0
            self.connection.usage.stream_moved(self)

    def forget_output(self) -> None:
        """Drop the waiting output."""
        if self.outbox_bytes:
            self.connection.wait(-self.outbox_bytes)
            self.connection.usage.stream_emptied(self)
            self.outbox_bytes = 0
            if self.source is not None:
                self.source.clear()
            self.outbox = self.source = None
            self.connection.ready.pop(self.id, None)

    def _close(self) -> None:
        """Our side has ended. A client that is still sending gets RST_STREAM (8.1); its later frames are ignored."""
        connection = self.connection
        connection.streams.pop(self.id, None)
        if self.held_bytes:
            connection.hold(self, -self.held_bytes)
        if not self.remote_closed:
            connection.write(reset_frame(self.id, ErrorCode.NO_ERROR))
            connection.note_reset(self.id)
