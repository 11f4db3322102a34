"""What a member is doing, as services plugins see it: `ServicesOptions.activity`.

Use it only on the member's thread. Within `open`, only `config`, `observe`, `every` and `serve_members` work. It shows the keys of
all clients, so a method that reveals them should require `Access.ROOT`. It never shows values.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from trimaran.api.gotext import escaped
from trimaran.member.base.activity import OpenWatch as OpenWatch
from trimaran.member.base.activity import Waits as Waits
from trimaran.metrics.family import Family

#: Takes a request from a member, which may be this one, and returns the response. It may raise ApiError. In between, it
#: yields the seconds to pause for; 0 only lets other work run.
MemberHandler = Callable[[bytes], Generator[float, None, bytes]]
#: Logs and reports show this much of a key.
KEY_BYTES_SHOWN = 256


def log_text(name: bytes | str) -> str:
    """The start of a key or a user's name, with unprintable characters escaped."""
    start = name[:KEY_BYTES_SHOWN]
    text = start if isinstance(start, str) else start.decode(errors="backslashreplace")
    return escaped(text) + "..." * (start != name)


class FinishedCall(Protocol):
    """A call that has ended. Of a Watch or LeaseKeepAlive stream, each message counts as one, without a duration.

    Other streams and the RPCs of services may wait by design, so their duration is just `work_s` plus `plugin_s`.

    Attributes:
        key, range_end: the first range in the request; empty if it has none.
        error: the name of the gRPC status; empty for success.
        key_count: the number of keys that a read has returned.
        work_s: the time for which it kept the member's thread busy, apart from network I/O.
        plugin_s: the time that authorizers and admission checks took, and that observers held the response.
    """

    rpc: str
    address: str
    user: str
    key: bytes
    range_end: bytes
    error: str
    request_bytes: int
    response_bytes: int
    key_count: int
    duration_s: float
    work_s: float
    plugin_s: float

    def waits(self) -> Waits:
        """Valid only while the call is being observed. Takes some microseconds."""
        ...


class OpenLease(NamedTuple):
    """`ttl_s` is -1 except on the leader. `keys` changes with the store.

    The last four fields describe the latest renewal or grant through this member; `idle_s` is -1 if there was none.
    """

    id: int
    granted_ttl_s: int
    ttl_s: int
    keys: Collection[bytes]
    address: str
    user: str
    is_renewed: bool
    idle_s: float


class OpenConnection(NamedTuple):
    """A frontend reports these by an optional method, `open_connections()`. It sets `user` to the certificate's name."""

    address: str
    user: str
    protocol: str
    is_tls: bool
    age_s: float
    idle_s: float
    calls: int
    unread_bytes: int


class Activity(Protocol):
    """The iterators may be continued in later turns; they skip what has been closed meanwhile."""

    @property
    def config(self) -> Any:
        """The member's NodeConfig, including secrets."""
        ...

    @property
    def member_id(self) -> int: ...

    @property
    def revision(self) -> int: ...

    def members(self) -> Mapping[int, str]:
        """The names of all members, by ID."""
        ...

    def now(self) -> float:
        """A monotonic clock, in seconds."""
        ...

    def unix_time(self) -> float: ...

    def observe(
        self,
        call_ended: Callable[[FinishedCall], None],
        longer_than_s: float = 0.0,
        watch_ended: Callable[[OpenWatch], None] | None = None,
    ) -> Callable[[], None]:
        """Report calls that take at least this long, until the returned function is called. Faster calls cost nothing.

        Unlike an observer plugin, this can begin at any time. The functions must not block. One that raises is removed.
        """
        ...

    def every(self, seconds: float, job: Callable[[], None]) -> None:
        """Run `job` on the member's thread at this interval. Call this in `open`. Exceptions are logged."""
        ...

    def serve_members(self, name: str, handle: MemberHandler) -> None:
        """Respond to `ServiceCall.ask_members(name, ...)`. The asking member has authorized its caller."""
        ...

    def connections(self) -> Iterator[OpenConnection]: ...

    def watches(self) -> Iterator[OpenWatch]: ...

    def lease_count(self) -> int: ...

    def leases(self, step: int = 1) -> Iterator[OpenLease]:
        """One in `step` leases."""
        ...

    def lease(self, lease_id: int) -> OpenLease | None: ...

    def key_count(self, key: bytes, range_end: bytes) -> int: ...

    def create_revision(self, key: bytes) -> int:
        """0 if the key does not exist."""
        ...

    def plugin_times(self) -> Mapping[str, tuple[int, float]]:
        """The number of calls of each authorizer and admission check, and their total seconds."""
        ...

    def metrics(self) -> Sequence[Family]:
        """The member's part of /metrics."""
        ...
