"""The values that authorizers, admission checks and observers work with. Plugins import them from hooks.policy."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple

from trimaran.api.errors import ApiError
from trimaran.api.keyrange import KeyRange, prefix_end

#: The name of a task's user begins with this. No other caller may have such a name.
TASK_PREFIX: Final = "task:"


class Principal(NamedTuple):
    """The caller. `method` is how it was authenticated: token, connection (as by a certificate), task, embedded or none.

    Observers also see member, for the expiry of a lease. `name` is empty for the last three.
    Names are arbitrary text, and their case matters. `address` is the client's, usually host:port.
    """

    name: str = ""
    groups: frozenset[str] = frozenset()
    method: str = "none"
    address: str = ""

    @property
    def embedded(self) -> bool:
        """Whether the caller is the program that embeds the member."""
        return self.method == "embedded"


class Verb(StrEnum):
    READ = "read"
    WRITE = "write"
    WATCH = "watch"
    CALL = "call"
    """An RPC that etcd allows to every user, such as LeaseGrant, MemberList or Lock. Its keys are further actions."""
    ADMIN = "admin"
    """An RPC that etcd allows only to root."""


class Action(NamedTuple):
    """One thing that a request needs permission for. `rpc` is a gRPC path, such as "/etcdserverpb.KV/Put".

    `key` and `range_end` are as in etcd's requests; both are empty for CALL and ADMIN. A range that starts under a
    prefix may end outside it, so use `within`, not `key.startswith`.
    """

    verb: Verb
    rpc: str
    key: bytes = b""
    range_end: bytes = b""

    def within(self, prefix: bytes) -> bool:
        """Whether the action has keys, and both bounds of its range are under `prefix`."""
        if self.verb in (Verb.CALL, Verb.ADMIN) or not self.key.startswith(prefix):
            return False
        end = self.range_end
        if not end or end == prefix_end(prefix):
            return True
        return end != b"\0" and end.startswith(prefix)

    def touches(self, prefix: bytes) -> bool:
        """Whether any key of the action is under `prefix`. For rules that deny."""
        keyed = self.verb not in (Verb.CALL, Verb.ADMIN)
        return keyed and KeyRange(self.key, self.range_end).intersects(KeyRange(prefix, prefix_end(prefix)))


class Decision(NamedTuple):
    """An authorizer's opinion. `reason` names the rule, for the audit log and `auth can-i`; clients do not get it."""

    allowed: bool
    reason: str = ""


def allow(reason: str = "") -> Decision:
    return Decision(True, reason)


def deny(reason: str = "") -> Decision:
    return Decision(False, reason)


class Put(NamedTuple):
    """A key that a request may store. `value` is None if the request keeps the current one."""

    key: bytes
    value: bytes | None
    lease: int = 0


class Request(NamedTuple):
    """One call. For a transaction, it covers both branches and everything nested in them.

    `actions` is never empty for a request that needs authorization. `details` are the arguments of an RPC without
    keys, such as the name in UserAdd, as JSON values and without passwords. `via` is the RPC of the service that made
    this request for its caller, such as "/v3lockpb.Lock/Lock"; otherwise it is empty.
    """

    principal: Principal
    rpc: str
    actions: Sequence[Action] = ()
    puts: Sequence[Put] = ()
    deletes: Sequence[KeyRange] = ()
    details: Mapping[str, Any] | None = None
    via: str = ""
    #: Whether the request may change something, is an admin call, or is a sign-in. All others are reads.
    is_write: bool = False


class Outcome(StrEnum):
    OK = "ok"
    DENIED = "denied"
    """The caller was not authenticated or not authorized."""
    REJECTED = "rejected"
    """An admission check refused the request."""
    FAILED = "failed"
    """Any other error. After a timeout, a write may have been applied."""
    CANCELLED = "cancelled"
    """The client went away. Once a write is proposed, the member waits for its true outcome instead."""


class Change(NamedTuple):
    """A key that a request has put or deleted."""

    key: bytes
    deleted: bool


class _EventFields(NamedTuple):
    time: float
    request: Request
    outcome: Outcome
    revision: int = 0
    error: str = ""
    plugin: str = ""
    reason: str = ""
    succeeded: bool | None = None


class Event(_EventFields):
    """A finished call, one watch of a stream when it is created, refused or revoked, or the expiry of a lease.

    `time` is in seconds since the epoch. `revision` is that of the response, or 0. `error` is the text that the client
    got; that of a rejection may quote a value. `plugin` is the authorizer or admission check that decided, and `reason`
    the authorizer's. `succeeded` tells which branch of a transaction ran. As a tuple, it has only these eight fields.
    """

    #: The values of the properties below. The changes are None if they are just the request's puts.
    measures: tuple[float, int, int, int, Sequence[Change] | None, bool] = (0.0, 0, 0, 0, (), True)

    def measured(
        self,
        *,
        duration_s: float = 0.0,
        request_bytes: int = 0,
        response_bytes: int = 0,
        key_count: int = 0,
        changes: Sequence[Change] = (),
        handled: bool = True,
    ) -> Event:
        """A copy with these values."""
        event = Event(*self)
        event.measures = (duration_s, request_bytes, response_bytes, key_count, changes, handled)
        return event

    @property
    def duration_s(self) -> float:
        """From the arrival of the request until the response was ready."""
        return self.measures[0]

    @property
    def request_bytes(self) -> int:
        """The size of the protobuf message; for a stream, of all messages."""
        return self.measures[1]

    @property
    def response_bytes(self) -> int:
        """Like `request_bytes`."""
        return self.measures[2]

    @property
    def key_count(self) -> int:
        """The number of keys that a read has returned, or that a write has changed."""
        return self.measures[3]

    @property
    def changes(self) -> Sequence[Change]:
        """The keys that were really put and deleted, in order."""
        changes = self.measures[4]
        return [Change(put.key, False) for put in self.request.puts] if changes is None else changes

    @property
    def handled(self) -> bool:
        """Whether the request was authorized and admitted. If False, the request had no effect, regardless of `outcome`."""
        return self.measures[5]


class Explanation(NamedTuple):
    """The result of the whole chain for one action. `plugin` decided; it is empty if no authorizer had an opinion."""

    allowed: bool
    plugin: str
    reason: str


class Delay(NamedTuple):
    """An admission check's result: ask it again after this time. The resolution is the heartbeat interval."""

    seconds: float


#: Returns None to leave the action to the next authorizer.
Authorize = Callable[[Principal, Action], Decision | None]
#: Returns None to accept. A string rejects with INVALID_ARGUMENT and that reason, an ApiError with its own status.
Admit = Callable[[Request], str | ApiError | Delay | None]
#: Gets events in the order in which their calls ended.
Record = Callable[[Sequence[Event]], None]


@dataclass(frozen=True, slots=True)
class Authorizer:
    """An authorizer's function with its settings.

    By default the function runs on several threads, so it may block. The request is denied after `timeout_s`, and
    opinions are reused for `cache_s`. With `inline` it runs on the member's thread, without a cache. That is much
    faster, but nothing can interrupt it: it must not do I/O or wait.

    `stored_roles` is for an authorizer that only allows what the users and roles in the store allow. The kernel then
    repeats the check when the request is applied, unless another authorizer has allowed a part of it.
    """

    authorize: Authorize
    inline: bool = False
    timeout_s: float = 2.0
    cache_s: float = 0.0
    stored_roles: bool = False

    def __post_init__(self) -> None:
        _check_timeout(self.timeout_s)


@dataclass(frozen=True, slots=True)
class AdmissionCheck:
    """An admission check's function with its settings. `inline` and `timeout_s` are as for an Authorizer.

    It sees authorized requests that put or delete keys. With `every_request` it sees all authorized requests, except
    lease renewals. `finished` is called on the member's thread when a request that it accepted has ended. For a
    LeaseGrant that was proposed, `details["ID"]` is then the lease's ID, in decimal.

    With `prefixes`, it sees a request that puts or deletes keys only if one of them is under one of these. Other writes
    then do not wait for its threads.
    """

    admit: Admit
    inline: bool = False
    timeout_s: float = 2.0
    every_request: bool = False
    finished: Callable[[Request], None] | None = None
    prefixes: Sequence[bytes] | None = None

    def __post_init__(self) -> None:
        _check_timeout(self.timeout_s)
        if self.prefixes is not None and not (self.prefixes and all(isinstance(each, bytes) for each in self.prefixes)):
            raise ValueError(f"prefixes must be a list of at least one bytes object, not {self.prefixes!r}")


def _check_timeout(timeout_s: float) -> None:
    if not timeout_s > 0:
        raise ValueError(f"timeout_s must be positive, not {timeout_s!r}")


@dataclass(frozen=True, slots=True)
class Observer:
    """An observer's function with its settings. It runs on a thread, one batch at a time, after the clients' responses.

    Without `reads`, it gets reads only if they were denied or rejected. If it falls behind or raises, events are
    dropped and counted. If it is `required`, a failed batch is offered again instead, and until it has caught up the
    member refuses the requests that it would have to record. With `before_response`, which needs `required`, a write is
    acknowledged only after it was recorded. If that takes too long, its client gets a timeout.

    `prepare` is called on the member's thread for each event, so it must not do I/O or wait. `record` then gets its
    results instead of the events, without those that are None. That is cheaper than passing events to another thread.
    If it raises, the event is dropped and counted; with `required`, `record` gets the event itself.
    """

    record: Record | Callable[[Sequence[Any]], None]
    reads: bool = True
    required: bool = False
    before_response: bool = False
    prepare: Callable[[Event], object] | None = None

    def __post_init__(self) -> None:
        if self.before_response and not self.required:
            raise ValueError("before_response needs required=True: otherwise events may be dropped")
