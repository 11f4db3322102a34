"""Limits shared by all connections of one frontend, and which requests end when a limit is reached.

Pure: the time is an argument. With many connections, limits per connection are not enough. So there are total limits
(`trimaran.member.quota`) for open streams, bytes of incomplete requests, and bytes of unread answers. Above a limit,
clients with more than an equal share are refused. If there is still no room, requests and answers without progress are
ended, so that slow clients cannot block the large requests and answers of others permanently.
To end another connection's stream during its own work would corrupt that connection. So the methods here only note that
room is needed, and the owner calls `make_room` between two pieces of work.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Protocol

from trimaran.member.quota import FairQuota
from trimaran_h2.frames import ErrorCode

MIB: Final = 1024 * 1024
#: How many of the oldest requests still get window credit when a quarter of the limit is used. Each of them may need a
#: whole request (2 MiB, another quarter in total), the others use the window they already had (64 KiB each: half the
#: limit for 256 of them). So many large requests are received one after the other.
FED_FIRST: Final = 4
#: A connection makes progress when it has read this much of its output; a byte a second does not count.
MOVED_BYTES: Final = 64 * 1024


@dataclass(frozen=True, slots=True)
class CommonLimits:
    """Totals for all connections of a frontend. Bytes and seconds."""

    #: About 4 KiB each, including the member's data for a watch or a waiting lock: 128 MiB.
    open_streams_max: int = 32_768
    #: Bytes of incomplete requests. Measured, the process grows by twice this value (docs/limits.md), and by three
    #: times the next one.
    held_bytes_max: int = 32 * MIB
    #: Bytes of answers that wait for the client's window or socket.
    unread_bytes_max: int = 32 * MIB
    #: Only if room is needed: the time that a request may take to arrive, or an answer may wait without progress.
    stalled_after: float = 10.0

    def __post_init__(self) -> None:
        for name in ("open_streams_max", "held_bytes_max", "unread_bytes_max", "stalled_after"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} is {getattr(self, name)}, and must be above 0")


class Connected(Protocol):
    """A connection of either HTTP version."""

    def feed(self, stream: Any) -> None:
        """Give one of its requests more window credit."""
        ...

    def feed_all(self) -> None: ...

    def fail(self, code: ErrorCode, text: str) -> None:
        """End the connection."""
        ...


class Coming(Protocol):
    """An incomplete request. HTTP/1.1 has one at a time, so there it is the connection itself."""

    @property
    def connection(self) -> Connected: ...

    def on_starved(self) -> None:
        """End the request: it has been arriving for too long, and the room is needed."""
        ...


class Commons:
    """Connections read `held`, `unread` and `streams`, and report their own use."""

    __slots__ = ("_begun", "_limits", "_waiting", "held", "needs_room", "now", "starving", "streams", "unread")

    def __init__(self, limits: CommonLimits | None = None) -> None:
        self._limits = limits or CommonLimits()
        self.now = 0.0
        self.needs_room = False
        self.streams = FairQuota(self._limits.open_streams_max)
        self.held = FairQuota(self._limits.held_bytes_max)
        self.unread = FairQuota(self._limits.unread_bytes_max)
        # Oldest first: requests by the time of their beginning, connections by the time they last read something.
        self._begun: dict[Coming, float] = {}
        #: Connections with streams that get no window credit because of other connections.
        self.starving: dict[Connected, None] = {}
        self._waiting: dict[Connected, float] = {}

    def refuses_held(self, held: int) -> bool:
        """Whether a connection that has reported `held` bytes uses too much."""
        refused = self.held.refuses(held, 0)
        self.needs_room |= refused
        return refused

    def refuses_unread(self, unread: int, more: int) -> bool:
        refused = self.unread.refuses(unread, more)
        self.needs_room |= refused
        return refused

    def begun(self, stream: Coming) -> None:
        self._begun.setdefault(stream, self.now)

    def completed(self, stream: Coming) -> None:
        self._begun.pop(stream, None)
        if self.starving:
            if self.crowded:
                for oldest in islice(self._begun, FED_FIRST):
                    oldest.connection.feed(oldest)
            else:
                starving, self.starving = self.starving, {}
                for connection in starving:
                    connection.feed_all()

    @property
    def crowded(self) -> bool:
        return 4 * self.held.total > self.held.limit

    def goes_first(self, stream: Coming) -> bool:
        return stream in islice(self._begun, FED_FIRST)

    def unread_changed(self, connection: Connected, before: int, after: int) -> None:
        self.unread.change(before, after)
        if not before:
            self._waiting[connection] = self.now
        elif not after:
            self._waiting.pop(connection, None)

    def moved(self, connection: Connected) -> None:
        if self._waiting.pop(connection, None) is not None:
            self._waiting[connection] = self.now

    def make_room(self, now: float) -> None:
        """End requests and answers without progress, oldest first, until there is room again."""
        self.needs_room = False
        self.now = now
        before = now - self._limits.stalled_after
        while self._begun and self.crowded:
            stream, since = next(iter(self._begun.items()))
            if since > before:
                break
            del self._begun[stream]
            stream.on_starved()
        while self._waiting and 2 * self.unread.total > self.unread.limit:
            connection, since = next(iter(self._waiting.items()))
            if since > before:
                break
            del self._waiting[connection]
            connection.fail(ErrorCode.ENHANCE_YOUR_CALM, "answers are not read, and others need the room")
