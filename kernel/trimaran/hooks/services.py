"""The services plugin interface: adds RPCs to a member. Lock, Election and gRPC's health service are such plugins.

A handler runs on the member's thread, so it must not block. It returns the response message, or None if the method is
streaming. An async function gets an `AsyncServiceCall`, and is cancelled if the client goes away or the member stops.
A generator or plain function gets a `ServiceCall`, waits only by `yield from` on its methods, and is closed instead.

A service has no replicated state of its own. It uses the store through the etcd API, with its caller's permissions.

Errors. A handler fails its call by raising ApiError. Any other exception is a bug: it is logged, and only that call
fails, with INTERNAL. An exception from `open`, such as a ValueError for its options, aborts startup.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from trimaran.api.call import Access, OnLearners
from trimaran.api.errors import ApiError
from trimaran.api.policy import Action, Explanation, Principal
from trimaran.hooks.activity import Activity
from trimaran.hooks.log import Logger

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from trimaran.api.messages import ResponseHeader, WatchResponse

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
SERVICES_API_VERSION = 1

T = TypeVar("T")
#: A generator that waits, and then returns a T.
Waiting = Generator[Any, Any, T]


class ServiceCall(Protocol):
    """One call of a service, as a generator sees it."""

    @property
    def metadata(self) -> Mapping[str, str]: ...

    @property
    def stopping(self) -> bool:
        """Whether the member is shutting down."""
        ...

    @property
    def principal(self) -> Principal:
        """The caller; anonymous if it has no valid credentials."""
        ...

    def identify(self) -> Waiting[Principal]:
        """Like `principal`, but waits for a token that is new to the member. Raises TokenPending if it cannot catch up."""
        ...

    def authorize(self, action: Action, principal: Principal | None = None) -> Waiting[Explanation]:
        """Ask the member's authorizers whether `principal`, by default the caller, may perform the action."""
        ...

    def header(self, revision: int) -> ResponseHeader:
        """The header for a response as of `revision`."""
        ...

    def request(self, message: Message) -> Waiting[Any]:
        """Call the unary etcd RPC that takes this message, as the caller, and return its response.

        For example, a TxnRequest from trimaran.api.messages gives a TxnResponse. Validation, permissions and quotas
        apply as they do for a client. Raises ApiError; after a timeout, a write may have been applied.
        """
        ...

    def request_with_undo(self, message: Message, undo: Callable[[Any], Message | None]) -> Waiting[Any]:
        """Like `request`, for a write that must not outlast a call that fails or is cancelled.

        If the write is applied and the call does not succeed, in either order, `undo` gets the write's response. The
        request that it returns is made with all permissions, and repeated during an outage, so it must be idempotent.
        Nothing is undone if the member crashes, stops without a leader, or gets the write as part of a snapshot.
        """
        ...

    def clean_up(self, message: Message) -> None:
        """Like `request`, but with all permissions, and without waiting for the result.

        For `finally` blocks, where the caller may be gone and its token invalid. A failure is only logged.
        """
        ...

    def wait_for_change(
        self, key: bytes, range_end: bytes = b"", *, after: int, deletes_only: bool = False
    ) -> Waiting[None]:
        """Wait for an event in the range at a revision greater than `after`, or until that history is compacted.

        The caller must be allowed to read the range. Raises ApiError.
        """
        ...

    def next_events(self, key: bytes, range_end: bytes = b"", *, after: int) -> Waiting[WatchResponse]:
        """Like `wait_for_change`, but returns all events up to the response's revision: pass that as the next `after`.

        Raises Compacted if that history is compacted.
        """
        ...

    def send(self, message: Message) -> Waiting[None]:
        """Send one response of a streaming method, and wait while the client's buffer is full."""
        ...

    def sleep(self, seconds: float) -> Waiting[None]:
        """The resolution is the heartbeat interval."""
        ...

    def pause(self) -> Waiting[None]:
        """Let other work run. Long work needs this every few milliseconds."""
        ...

    def ask_members(self, name: str, request: bytes, timeout_s: float) -> Waiting[Mapping[int, bytes | ApiError]]:
        """Run the handler of this name (`Activity.serve_members`) on all members, including this one. Needs no leader.

        Returns the response or the error of each, by member ID. The time is also limited by the request timeout, 7 s by
        default. A request or response may have 3 MiB.
        """
        ...


class AsyncServiceCall(Protocol):
    """One call of a service, as an async handler sees it. `ServiceCall` describes the members other than `client`."""

    @property
    def client(self) -> Any:
        """A `trimaran.client.Client` that acts as the caller. It is closed when the handler ends."""
        ...

    @property
    def metadata(self) -> Mapping[str, str]: ...

    @property
    def principal(self) -> Principal: ...

    async def identify(self) -> Principal: ...

    async def authorize(self, action: Action, principal: Principal | None = None) -> Explanation: ...

    async def send(self, message: Message) -> None: ...

    async def ask_members(self, name: str, request: bytes, timeout_s: float) -> Mapping[int, bytes | ApiError]: ...


@dataclass(frozen=True, slots=True)
class ServiceMethod:
    """One RPC, whose client sends a single message.

    `path` is gRPC's, "/package.Service/Method". `request` is a protobuf message class from any descriptor pool.
    `streaming` is for a method that responds with a stream. `access` is what a caller needs while auth is enabled.
    With `response`, the class of its responses, the method also has the JSON route /v3/services/package.Service/Method.
    `read_only` declares that it has no effects, so a read-only console may call it. Its requests must then be reads.
    """

    path: str
    request: type[Message]
    handle: (
        Callable[[ServiceCall, Any], Waiting[Message | None] | Message]
        | Callable[[AsyncServiceCall, Any], Awaitable[Message | None]]
    )
    streaming: bool = False
    access: Access = Access.ROOT
    on_learners: OnLearners = OnLearners.NONE
    response: type[Message] | None = None
    read_only: bool = False


@dataclass(frozen=True, slots=True)
class ServicesOptions:
    """The kernel's settings for a services plugin. `options` is the plugin's own table, as an `options_type` object."""

    log: Logger
    options: Any = None
    #: None only if a test has made these options.
    activity: Activity | None = None


@dataclass(frozen=True, slots=True)
class ServicesPlugin:
    """The declaration of a services plugin. `open` is called once for each member."""

    name: str
    summary: str
    open: Callable[[ServicesOptions], Sequence[ServiceMethod]]
    options_type: type | None = None
    api_version: int = SERVICES_API_VERSION
