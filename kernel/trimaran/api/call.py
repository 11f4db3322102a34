"""The interface between frontends and members: `Call` is one RPC, and `Method` an entry in the table of served RPCs.

Owns these Protocols. Knows no HTTP/2, gRPC framing or trio. A frontend creates `Call` objects and passes message bytes;
the member responds with message bytes. Everything runs on the member's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Any, Protocol, cast

from trimaran.api.errors import ApiError

if TYPE_CHECKING:
    from google.protobuf.message import Message


class ConnectionAddress(str):
    """A `Call.peer` that identifies one connection, even if others have the same text, as on a Unix socket.

    Make one for each connection: it then has its own turn among waiting writes. Limits per host use only the text.
    If a subclass has a `label`, diagnostics show that instead.
    """

    __slots__ = ()

    @property
    def connection(self) -> str:
        """Unique for as long as this object exists."""
        return f"{self}#{id(self)}"


class Call(Protocol):
    """One RPC in progress. After its end (reply, finish, fail, or `cancelled`) every method does nothing."""

    path: str
    metadata: Mapping[str, str]
    peer: str
    common_name: str
    cancelled: bool
    on_cancel: Callable[[], None] | None
    on_writable: Callable[[], None] | None

    def reply(self, message: bytes) -> None:
        """Send the response of a unary call, and end it with OK.

        If the call also has a method `reply_long(message: LongMessage)`, long responses go there instead, unjoined.
        """
        ...

    def send(self, message: bytes) -> bool:
        """Queue one message of a streaming response.

        False means that the buffer is above its limit. The message is queued anyway, and `on_writable` is called once
        there is space again. If the caller keeps sending, the buffer grows.
        """
        ...

    def finish(self) -> None:
        """End a streaming call with OK."""
        ...

    def fail(self, code: int, text: str) -> None:
        """End the call with a gRPC status and its message."""
        ...


class InProcess:
    """Mixin for calls from a program that embeds the member. The store's roles allow them everything."""

    __slots__ = ()


class Internal(InProcess):
    """Mixin for the member's own calls, such as health probes. No authorizer or admission check sees them."""

    __slots__ = ()


class AsTask:
    """Mixin for the calls of a task (hooks/tasks.py). They need no credentials, and have the permissions of `user`."""

    __slots__ = ()
    user: str
    #: The stored roles do not apply to this call. Other authorizers do.
    needs_no_role: bool = False


class OnBehalf:
    """Mixin for a request that a service makes for its caller. `origin` is the service's own call."""

    __slots__ = ()
    origin: Any
    #: Gets the response of a write when it is applied, even if the call has failed or been cancelled.
    on_applied: Callable[[bytes], None] | None = None

    def fail_with(self, error: ApiError) -> None:
        """The member calls this instead of `fail`."""
        cast(Call, self).fail(int(error.code), error.text)


class StreamHandler(Protocol):
    """The member's part of a call whose client sends a stream of messages."""

    def on_message(self, message: bytes) -> None: ...

    def on_half_close(self) -> None:
        """The client has sent its last message, but may still wait for responses."""
        ...


class Access(Enum):
    """What an RPC requires of its caller while auth is on."""

    OPEN = 1
    """Nothing: a token is not even checked."""
    ANYBODY = 2
    """No token is required, but a token that is sent must be valid."""
    USER = 3
    """Any existing user."""
    SERVICE = 4
    """Nothing for the call itself. The requests that its service makes are checked."""
    ROOT = 5
    """A user with the role root."""


class OnLearners(Enum):
    """Which learners serve an RPC. The others fail it with NotSupportedForLearner."""

    NONE = 1
    READ_ONLY = 2
    """Learners in the mode `read-only`."""
    ALL = 3


@dataclass(frozen=True, slots=True)
class Method:
    """One RPC that a member serves.

    `start(call, message)` begins a call whose client sends one message. `start(call)` begins one whose client sends a
    stream, and returns a `StreamHandler`. `start` never raises for bad input: it ends the call. `served` is False for a
    method that only returns UNIMPLEMENTED. `deny(call, message, error, plugin)` ends a call instead of `start`, and reports
    that to observers; a member's methods have it. `request`, `response` and `read_only` are set only for the methods of
    services plugins, from their declarations.
    """

    path: str
    client_streaming: bool
    server_streaming: bool
    start: Callable[..., Any]
    served: bool = True
    deny: Callable[[Call, bytes, ApiError, str], None] | None = None
    request: type[Message] | None = None
    response: type[Message] | None = None
    read_only: bool = False
