"""Limits shared by all connections of one frontend, and which requests end when a limit is reached.

Pure: the time is an argument. With many connections, limits per connection are not enough. So there are total limits
(`trimaran.hooks.frontend`) for open streams, bytes of incomplete requests, and bytes of unread responses. Above a limit,
clients with more than an equal share are refused. If that is not enough, requests and responses without progress are
ended, so that slow clients cannot block the large requests and responses of others permanently.

Large writes that the member has not completed yet hold back further large requests: those get no window credit, so that
excess load waits at its clients.

The size of a response is known only once it exists. If a read's response does not fit, it is dropped, and the read is
repeated in its turn (`turns.py`); meanwhile it holds only its request. Other responses, such as those of writes and
watches, cannot be made again, so they may exceed the limit by UNREPEATABLE_FACTOR.

A proxy sends many clients over one connection. So a stream that is not read is reset alone, and a connection is ended
only if it takes no output at all.

To end another connection's stream during its own work would corrupt that connection. So the methods here only note that
memory is needed, and the owner calls `evict_stalled` between two pieces of work.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Protocol, cast

from trimaran.hooks.frontend import FairQuota
from trimaran_etcd.h2.turns import Turns, WaitingCall
from trimaran_h2.frames import ErrorCode

MIB: Final = 1024 * 1024
#: How many of the oldest requests still get window credit when a quarter of the limit is used. Each of them may need a
#: whole request (2 MiB, another quarter in total), the others use the window they already had (64 KiB each: half the
#: limit for 256 of them). So many large requests are received one after the other.
PRIORITY_REQUESTS: Final = 4
#: A connection or stream makes progress when it has read this much of its output; a byte a second does not count. It is
#: less than the default window of 65,535 bytes, so that each window counts.
MOVED_BYTES: Final = 32 * 1024
#: No response is refused until the unread ones exceed their limit by this factor.
UNREPEATABLE_FACTOR: Final = 8
#: A read with a response up to this size does not wait behind large ones.
SHORT_RESPONSE_BYTES: Final = 32 * 1024
#: Each has up to 4 MiB unread. Together that is half of what UNREPEATABLE_FACTOR allows by default.
RANGE_STREAMS_MAX: Final = 32


@dataclass(frozen=True, slots=True)
class SharedLimits:
    """Totals for all connections of a frontend. Bytes and seconds."""

    #: About 4 KiB each, including the member's data for a watch or a waiting lock: 128 MiB.
    open_streams_max: int = 32_768
    #: Bytes of incomplete requests. Measured, the process grows by twice this value (docs/reference/limits.md), and by three
    #: times the next one.
    held_bytes_max: int = 32 * MIB
    #: Bytes of responses that wait for the client's window or socket.
    unread_bytes_max: int = 32 * MIB
    #: Only if memory is needed: the time that a request may take to arrive, or a response may wait without progress.
    stalled_after: float = 10.0

    def __post_init__(self) -> None:
        for name in ("open_streams_max", "held_bytes_max", "unread_bytes_max", "stalled_after"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} is {getattr(self, name)}; it must be greater than 0")


class LimitedConnection(Protocol):
    """A connection of either HTTP version."""

    @property
    def usage(self) -> SharedUsage: ...

    @property
    def unread_bytes(self) -> int: ...

    @property
    def is_blocked(self) -> bool:
        """Whether its unread output waits for the whole connection, and not just for the windows of single streams."""
        ...

    def feed(self, stream: Any) -> None:
        """Give one of its requests more window credit."""
        ...

    def feed_all(self) -> None: ...

    def fail(self, code: ErrorCode, text: str) -> None:
        """End the connection."""
        ...


class PartialRequest(Protocol):
    """An incomplete request. HTTP/1.1 has one at a time, so there it is the connection itself."""

    @property
    def connection(self) -> LimitedConnection: ...

    def on_starved(self) -> None:
        """End the request: it has been arriving for too long, and its memory is needed."""
        ...


class UnreadStream(Protocol):
    """An HTTP/2 stream with waiting output."""

    @property
    def connection(self) -> LimitedConnection: ...

    def on_stalled(self) -> None:
        """Reset the stream: it is not being read, and its memory is needed."""
        ...


class DeferringConnection(Protocol):
    def pump(self) -> None:
        """Start its deferred requests."""
        ...


class SharedUsage:
    """Connections read `held`, `unread` and `streams`, and report their own use.

    Output moves long after the last input has set `now`, so its progress is timed by `clock`, if there is one.
    """

    __slots__ = (
        "_begun",
        "_clock",
        "_congested_at",
        "_excess_bytes",
        "_limits",
        "_waiting",
        "_waiting_streams",
        "deferring",
        "held",
        "needs_eviction",
        "now",
        "range_streams",
        "reads",
        "starving",
        "streams",
        "unread",
        "writing_bytes",
    )

    def __init__(self, limits: SharedLimits | None = None, clock: Callable[[], float] | None = None) -> None:
        self._clock = clock
        self._limits = limits or SharedLimits()
        self.now = 0.0
        self.needs_eviction = False
        self.writing_bytes = 0
        self._congested_at = float("-inf")
        self.streams = FairQuota(self._limits.open_streams_max)
        self.held = FairQuota(self._limits.held_bytes_max)
        self.unread = FairQuota(self._limits.unread_bytes_max)
        # The last response that was admitted below the limit. It may have any size, and must not get others refused.
        self._excess_bytes = 0
        #: Reads that are repeated; each reserves the size of its dropped response.
        self.reads = Turns(self._has_room_for_read, self._limits.held_bytes_max)
        #: RangeStreams; each reserves one place until its last message.
        self.range_streams = Turns(self._has_room_for_range_stream, self._limits.held_bytes_max)
        # Oldest first: requests by the time of their beginning, connections by the time they last read something.
        self._begun: dict[PartialRequest, float] = {}
        #: Connections with streams that get no window credit because of other connections.
        self.starving: dict[LimitedConnection, None] = {}
        self._waiting: dict[LimitedConnection, float] = {}
        self._waiting_streams: dict[UnreadStream, float] = {}
        #: Connections whose requests wait while `is_nearly_exhausted`.
        self.deferring: dict[DeferringConnection, None] = {}

    def refuses_held(self, held: int) -> bool:
        """Whether a connection that has reported `held` bytes uses too much."""
        refused = self.held.refuses(held, 0)
        self.needs_eviction |= refused
        return refused

    def refuses_unread(self, unread: int, more: int) -> bool:
        """Whether a connection with `unread` bytes is refused a response that cannot wait."""
        exceeded = self.unread.refuses(unread, more)
        self.needs_eviction |= exceeded
        return exceeded and self._exhausted

    def postpones(self, call: WaitingCall, unread: int, more: int) -> bool:
        """Whether a read must drop its response and wait in `reads`. Ends its reservation, if it has one."""
        reserved = self.reads.leave(call)
        if more <= reserved + reserved // 4 or self.reads.free:  # the data may have grown since the first attempt
            if self.unread.total <= self.unread.limit:
                self._excess_bytes = more
            return False
        self.needs_eviction = True
        if more <= SHORT_RESPONSE_BYTES and not self._exhausted:
            return False
        if unread and self._is_share_of_stream(more):
            return False
        return (unread + more) * (self.unread.users + (unread == 0)) > self.unread.limit

    def _is_share_of_stream(self, size: int) -> bool:
        """Whether a response is within an equal share among streams. It then passes slow readers on its connection."""
        limit = self.unread.limit
        has_room = self.unread.total + size <= 2 * limit + self._excess_bytes
        readers = len(self._waiting_streams) + self.unread.users  # an HTTP/1.1 response has no stream
        return has_room and size * readers <= limit

    @property
    def is_nearly_exhausted(self) -> bool:
        """Whether new requests must wait. The other half is for those in progress, whose writes are applied anyway."""
        return self.unread.total > UNREPEATABLE_FACTOR * self.unread.limit // 2 + self._excess_bytes

    def note_deferred(self, connection: DeferringConnection) -> None:
        """The memory may be freed by other connections, so `evict_stalled` resumes this one."""
        if self.is_nearly_exhausted:
            self.deferring[connection] = None
            self.needs_eviction = True

    @property
    def _exhausted(self) -> bool:
        return self.unread.total > UNREPEATABLE_FACTOR * self.unread.limit + self._excess_bytes

    def _has_room_for_read(self, reserved: int) -> bool:
        return self.unread.total + reserved <= self.unread.limit

    def _has_room_for_range_stream(self, running: int) -> bool:
        return running < RANGE_STREAMS_MAX and 2 * self.unread.total <= UNREPEATABLE_FACTOR * self.unread.limit

    def _time(self) -> float:
        return self.now if self._clock is None else self._clock()

    def begun(self, stream: PartialRequest) -> None:
        self._begun.setdefault(stream, self.now)

    def completed(self, stream: PartialRequest) -> None:
        self._begun.pop(stream, None)
        self._feed()

    def writing(self, delta: int) -> None:
        """Count `delta` more bytes of large writes that have started and not ended."""
        if self.is_congested:
            self._congested_at = self._time()
        self.writing_bytes += delta
        if delta < 0:
            self._feed()

    @property
    def is_congested(self) -> bool:
        return 2 * self.writing_bytes > self.held.limit

    def _feed(self) -> None:
        if self.starving and not self.is_congested:
            if self.under_pressure:
                for oldest in islice(self._begun, PRIORITY_REQUESTS):
                    oldest.connection.feed(oldest)
            else:
                starving, self.starving = self.starving, {}
                for connection in starving:
                    connection.feed_all()

    @property
    def under_pressure(self) -> bool:
        return 4 * self.held.total > self.held.limit

    def goes_first(self, stream: PartialRequest) -> bool:
        return stream in islice(self._begun, PRIORITY_REQUESTS)

    def unread_changed(self, connection: LimitedConnection, before: int, after: int) -> None:
        self.unread.change(before, after)
        if not before:
            self._waiting[connection] = self._time()
        elif not after:
            self._waiting.pop(connection, None)

    def moved(self, connection: LimitedConnection) -> None:
        if self._waiting.pop(connection, None) is not None:
            self._waiting[connection] = self._time()

    def stream_waits(self, stream: UnreadStream) -> None:
        if stream not in self._waiting_streams:
            self._waiting_streams[stream] = self._time()

    def stream_moved(self, stream: UnreadStream) -> None:
        if self._waiting_streams.pop(stream, None) is not None:
            self._waiting_streams[stream] = self._time()

    def stream_emptied(self, stream: UnreadStream) -> None:
        self._waiting_streams.pop(stream, None)

    def evict_stalled(self, now: float) -> None:
        """End requests and responses without progress, oldest first, until usage is below the limits.

        `needs_eviction` stays set while requests are deferred: the owner must then call this again soon.
        """
        self.needs_eviction = False
        self.now = now
        before = now - self._limits.stalled_after
        while self._begun and self.under_pressure and not self.is_congested:
            stream, since = next(iter(self._begun.items()))
            if max(since, self._congested_at) > before:  # without credit, it could not make progress
                break
            del self._begun[stream]
            stream.on_starved()
        self._evict_unread(before)
        if self.range_streams.waiting:
            self._evict_range_streams(before)
        if self.deferring:
            self._resume_deferred()

    def _evict_unread(self, before: float) -> None:
        while self._waiting and 2 * self.unread.total > self.unread.limit:
            connection, since = next(iter(self._waiting.items()))
            if since > before:
                break
            self._evict(connection)
        while self._waiting_streams and 2 * self.unread.total > self.unread.limit:
            stream, since = next(iter(self._waiting_streams.items()))
            if since > before:
                break
            self._evict_stream(stream)

    def _evict_range_streams(self, before: float) -> None:
        for call in list(self.range_streams.started):
            if self._waiting.get(call.connection, self.now) <= before:
                self._evict(call.connection)
            stream = cast("UnreadStream", call)  # only gRPC calls wait for a place
            if self._waiting_streams.get(stream, self.now) <= before:
                self._evict_stream(stream)

    def _evict(self, connection: LimitedConnection) -> None:
        del self._waiting[connection]
        if connection.is_blocked:
            text = "responses are not being read, and other clients need the memory"
            connection.fail(ErrorCode.ENHANCE_YOUR_CALM, text)
        else:
            self._waiting[connection] = self.now  # only some of its streams have stalled

    def _evict_stream(self, stream: UnreadStream) -> None:
        del self._waiting_streams[stream]
        if stream.connection.is_blocked:
            self._waiting_streams[stream] = self.now  # on a slow link, its reader may still be waiting for the data
        else:
            stream.on_stalled()

    def _resume_deferred(self) -> None:
        if self.is_nearly_exhausted:
            self.needs_eviction = True
            return
        deferring = self.deferring
        self.deferring = {}
        for connection in deferring:
            connection.pump()
