"""The error table: gRPC status code and exact text of each way a request can fail.

Clients distinguish errors by code *and* text, so both are part of the protocol. A class has etcd's name for the error,
without `ErrGRPC`. There are three parts: etcd's table; texts that etcd's servers send but that are not in the table
(mostly as UNKNOWN, which grpc-go uses for errors without a status); and texts of the gRPC layer itself.

The code that a client receives may differ from that of the class: etcd's server sends TooManyRequests,
MemberNotEnoughStarted and errors passed on by its lock and election services as UNKNOWN. So `from_status` uses the
text, like etcd's Go client.
Source: etcd api/v3rpc/rpctypes/error.go; server/etcdserver/api/v3rpc/util.go; grpc-go 1.83 server.go, rpc_util.go.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import Final

from trimaran.api.advice import AdvisedText
from trimaran.api.gotext import quote


class StatusCode(IntEnum):
    """gRPC status codes. Source: grpc/grpc doc/statuscodes.md."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16

    @property
    def go_name(self) -> str:
        """The name as grpc-go prints it: `InvalidArgument`; American spelling of CANCELLED."""
        if self is StatusCode.CANCELLED:
            return "Canceled"
        return "OK" if self is StatusCode.OK else self.name.title().replace("_", "")


class ApiError(Exception):
    """A failed request, with the status that the client receives.

    Attributes:
        code: status code.
        text: status message, byte for byte.
        retry_safe: the request certainly had no effect, on etcd or trimaran, so a retry cannot apply it twice. False
            means "unknown", not "had an effect". Applies to unary requests only: earlier messages of a stream may have
            had an effect, and etcd's lock and election services pass on errors from the middle of their work.
    """

    code: StatusCode = StatusCode.UNKNOWN
    text: str = ""
    retry_safe: bool = False

    def __init__(self, text: str | None = None) -> None:
        if text is not None:
            self.text = text
        super().__init__(self.text)

    @property
    def go_text(self) -> str:
        """The error as Go prints a status. etcd uses this form in some cancel_reasons of watches."""
        return f"rpc error: code = {self.code.go_name} desc = {self.text}"


class StatusError(ApiError):
    """A status that has no class of its own."""

    def __init__(self, code: StatusCode, text: str, *, retry_safe: bool = False) -> None:
        self.code = code
        self.retry_safe = retry_safe
        super().__init__(text)

    def __reduce__(self) -> tuple[object, ...]:
        return _status_error, (self.code, self.text, self.retry_safe)


def _status_error(code: StatusCode, text: str, retry_safe: bool) -> StatusError:
    return StatusError(code, text, retry_safe=retry_safe)


# etcd's table, in its order.


class EmptyKey(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: key is not provided"
    retry_safe = True


class KeyNotFound(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: key not found"
    retry_safe = True


class ValueProvided(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: value is provided"
    retry_safe = True


class LeaseProvided(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: lease is provided"
    retry_safe = True


class TooManyOps(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: too many operations in txn request"
    retry_safe = True


class DuplicateKey(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: duplicate key given in txn request"
    retry_safe = True


class InvalidClientAPIVersion(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: invalid client api version"
    retry_safe = True


class InvalidSortOption(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: invalid sort option"
    retry_safe = True


class Compacted(ApiError):
    code = StatusCode.OUT_OF_RANGE
    text = "etcdserver: mvcc: required revision has been compacted"
    retry_safe = True


class FutureRev(ApiError):
    code = StatusCode.OUT_OF_RANGE
    text = "etcdserver: mvcc: required revision is a future revision"
    retry_safe = True


class NoSpace(ApiError):
    """If a write exceeds etcd's quota, etcd applies it, and still returns this error."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "etcdserver: mvcc: database space exceeded"

    def __str__(self) -> str:
        return f"{self.text}: {self.text.advice}" if isinstance(self.text, AdvisedText) else self.text


class LeaseNotFound(ApiError):
    code = StatusCode.NOT_FOUND
    text = "etcdserver: requested lease not found"
    retry_safe = True


class LeaseExist(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: lease already exists"
    retry_safe = True


class LeaseTTLTooLarge(ApiError):
    code = StatusCode.OUT_OF_RANGE
    text = "etcdserver: too large lease TTL"
    retry_safe = True


class WatchCanceled(ApiError):
    code = StatusCode.CANCELLED
    text = "etcdserver: watch canceled"


class MemberExist(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: member ID already exist"
    retry_safe = True


class PeerURLExist(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: Peer URLs already exists"
    retry_safe = True


class MemberNotEnoughStarted(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: re-configuration failed due to not enough started members"
    retry_safe = True


class MemberBadURLs(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: given member URLs are invalid"
    retry_safe = True


class MemberNotFound(ApiError):
    code = StatusCode.NOT_FOUND
    text = "etcdserver: member not found"
    retry_safe = True


class MemberNotLearner(ApiError):
    """After a lost response, an etcd follower asks the leader again: the first request may have promoted the member."""

    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: can only promote a learner member"


class LearnerNotReady(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: can only promote a learner member which is in sync with leader"
    retry_safe = True


class TooManyLearners(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: too many learner members in cluster"
    retry_safe = True


class ClusterIDMismatch(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: cluster ID mismatch"
    retry_safe = True


class RequestTooLarge(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: request is too large"
    retry_safe = True


class RequestTooManyRequests(ApiError):
    code = StatusCode.RESOURCE_EXHAUSTED
    text = "etcdserver: too many requests"
    retry_safe = True


class RootUserNotExist(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: root user does not exist"
    retry_safe = True


class RootRoleNotExist(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: root user does not have root role"
    retry_safe = True


class UserAlreadyExist(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: user name already exists"
    retry_safe = True


class UserEmpty(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: user name is empty"
    retry_safe = True


class UserNotFound(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: user name not found"
    retry_safe = True


class RoleAlreadyExist(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: role name already exists"
    retry_safe = True


class RoleNotFound(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: role name not found"
    retry_safe = True


class RoleEmpty(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: role name is empty"
    retry_safe = True


class AuthFailed(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: authentication failed, invalid user ID or password"
    retry_safe = True


class PermissionNotGiven(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: permission not given"
    retry_safe = True


class PermissionDenied(ApiError):
    code = StatusCode.PERMISSION_DENIED
    text = "etcdserver: permission denied"
    retry_safe = True


class RoleNotGranted(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: role is not granted to the user"
    retry_safe = True


class PermissionNotGranted(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: permission is not granted to the role"
    retry_safe = True


class AuthNotEnabled(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: authentication is not enabled"
    retry_safe = True


class InvalidAuthToken(ApiError):
    code = StatusCode.UNAUTHENTICATED
    text = "etcdserver: invalid auth token"
    retry_safe = True


class InvalidAuthMgmt(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: invalid auth management"
    retry_safe = True


class AuthOldRevision(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: revision of auth store is old"
    retry_safe = True


class NoLeader(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: no leader"
    retry_safe = True


class NotLeader(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: not leader"
    retry_safe = True


class LeaderChanged(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: leader changed"


class NotCapable(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: not capable"
    retry_safe = True


class Stopped(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: server stopped"


class Timeout(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: request timed out"


class TimeoutDueToLeaderFail(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: request timed out, possibly due to previous leader failure"


class TimeoutDueToConnectionLost(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: request timed out, possibly due to connection lost"


class TimeoutWaitAppliedIndex(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: request timed out, waiting for the applied index took too long"


class Unhealthy(ApiError):
    code = StatusCode.UNAVAILABLE
    text = "etcdserver: unhealthy cluster"
    retry_safe = True


class Corrupt(ApiError):
    code = StatusCode.DATA_LOSS
    text = "etcdserver: corrupt cluster"
    retry_safe = True


class NotSupportedForLearner(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: rpc not supported for learner"
    retry_safe = True


class BadLeaderTransferee(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: bad leader transferee"
    retry_safe = True


class WrongDowngradeVersionFormat(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: wrong downgrade target version format"
    retry_safe = True


class InvalidDowngradeTargetVersion(ApiError):
    code = StatusCode.INVALID_ARGUMENT
    text = "etcdserver: invalid downgrade target version"
    retry_safe = True


class ClusterVersionUnavailable(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: cluster version not found during downgrade"
    retry_safe = True


class DowngradeInProcess(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: cluster has a downgrade job in progress"
    retry_safe = True


class NoInflightDowngrade(ApiError):
    code = StatusCode.FAILED_PRECONDITION
    text = "etcdserver: no inflight downgrade job"
    retry_safe = True


class Canceled(ApiError):
    code = StatusCode.CANCELLED
    text = "etcdserver: request canceled"


class DeadlineExceeded(ApiError):
    code = StatusCode.DEADLINE_EXCEEDED
    text = "etcdserver: context deadline exceeded"


# Texts that etcd's servers send but that are not in the table.


class NoPasswordUser(ApiError):
    text = "auth: authentication failed, password was given for no password user"
    retry_safe = True


class TimeoutLeaderTransfer(ApiError):
    text = "etcdserver: request timed out, leader transfer took too long"


class UnknownDowngradeAction(ApiError):
    """etcd's name is ErrUnknownMethod. Not for an RPC that does not exist."""

    text = "etcdserver: unknown method"
    retry_safe = True


class MissingLeaderKey(ApiError):
    text = '"leader" field must be provided'
    retry_safe = True


class ElectionNotLeader(ApiError):
    text = "election: not leader"
    retry_safe = True


class ElectionNoLeader(ApiError):
    text = "election: no leader"
    retry_safe = True


class SessionExpired(ApiError):
    """The lease expired while its owner waited for a lock."""

    text = "mutex: session is expired"


class Repairing(ApiError):
    """Ends a stream on a member that repairs its state. etcd's Go client would give up a watch after NoLeader."""

    code = StatusCode.UNAVAILABLE
    text = "etcdserver: the member is repairing its state"


class TokenPending(ApiError):
    """The token may be valid, but the member first has to catch up, or to fetch its identity provider's keys."""

    code = StatusCode.UNAVAILABLE
    text = "etcdserver: the member cannot verify the auth token yet; try again"
    retry_safe = True


class HistoryLost(ApiError):
    """The shared log was restored from a backup, or failed over to a copy that lagged behind."""

    code = StatusCode.UNAVAILABLE
    text = "etcdserver: writes that this stream has seen are lost; begin again"


class RangeStreamSorted(ApiError):
    code = StatusCode.UNIMPLEMENTED
    text = "RangeStream does not support custom sort orders"
    retry_safe = True


class RangeStreamFiltered(ApiError):
    code = StatusCode.UNIMPLEMENTED
    text = "RangeStream does not support revision filters"
    retry_safe = True


# grpc-go's texts for the end of a request's context.


class ContextDeadlineExceeded(ApiError):
    """The client's deadline passed, in grpc-go's words; etcd's own text is DeadlineExceeded."""

    code = StatusCode.DEADLINE_EXCEEDED
    text = "context deadline exceeded"


class ContextCanceled(ApiError):
    """The client cancelled the request, in grpc-go's words; etcd's own text is Canceled."""

    code = StatusCode.CANCELLED
    text = "context canceled"


#: {text: class} for all classes above; each text is unique.
ERRORS: Mapping[str, type[ApiError]] = MappingProxyType(
    {error.text: error for error in ApiError.__subclasses__() if error is not StatusError}
)


class NotRecording(StatusError):
    """A required observer, such as the audit log, cannot record requests. Another member may accept the request."""

    code = StatusCode.UNAVAILABLE
    retry_safe = True
    PROBLEM = "cannot record requests now"
    SUFFIX = f" {PROBLEM}; see the member's log"

    def __init__(self, text: str) -> None:
        super().__init__(StatusCode.UNAVAILABLE, text, retry_safe=True)

    def __reduce__(self) -> tuple[object, ...]:
        return NotRecording, (self.text,)


#: Begins an entry of a status's `errors` that says why the member refuses writes.
WRITES_REFUSED: Final = "trimaran: writes are refused: "


class WritesPaused(StatusError):
    """The store is a standby, and accepts writes only once the owner of its backup has stopped."""

    code = StatusCode.UNAVAILABLE
    retry_safe = True
    PREFIX = "trimaran: writes are paused: "

    def __init__(self, text: str) -> None:
        super().__init__(StatusCode.UNAVAILABLE, text, retry_safe=True)

    def __reduce__(self) -> tuple[object, ...]:
        return WritesPaused, (self.text,)


def is_valid_status(error: ApiError) -> bool:
    """Whether an error that a plugin has made can be sent to a client."""
    return isinstance(error.code, int) and 0 < error.code <= max(StatusCode) and isinstance(error.text, str)


def from_status(code: int, text: str) -> ApiError:
    """The error for a received status: the class with that text, otherwise a StatusError with the code.

    A code that gRPC does not define is treated as UNKNOWN, as the gRPC specification requires.
    """
    if known := ERRORS.get(text):
        return NoSpace(text) if known is NoSpace else known()
    if code == StatusCode.UNAVAILABLE and text.endswith(NotRecording.SUFFIX):
        return NotRecording(text)
    if code == StatusCode.UNAVAILABLE and text.startswith(WritesPaused.PREFIX):
        return WritesPaused(text)
    return StatusError(StatusCode(code) if 0 <= code <= max(StatusCode) else StatusCode.UNKNOWN, text)


# Texts of the gRPC layer, for requests that no service has seen.


def _refused(code: StatusCode, text: str) -> ApiError:
    return StatusError(code, text, retry_safe=True)


def malformed_method(path: str) -> ApiError:
    """For a path that is not "/service/method"."""
    return _refused(StatusCode.UNIMPLEMENTED, f"malformed method name: {quote(path)}")


def unknown_service(service: str) -> ApiError:
    return _refused(StatusCode.UNIMPLEMENTED, f"unknown service {service}")


def unknown_method(method: str, service: str) -> ApiError:
    return _refused(StatusCode.UNIMPLEMENTED, f"unknown method {method} for service {service}")


def unexpected_format(flag: int) -> ApiError:
    """For a message whose first byte is neither 0 (plain) nor 1 (compressed)."""
    return _refused(StatusCode.INTERNAL, f"grpc: received unexpected payload format {flag}")


def message_too_large(message_bytes: int, message_bytes_max: int) -> ApiError:
    """For a message whose length prefix exceeds the limit."""
    text = f"grpc: received message larger than max ({message_bytes} vs. {message_bytes_max})"
    return _refused(StatusCode.RESOURCE_EXHAUSTED, text)


def decompressed_too_large(message_bytes_max: int) -> ApiError:
    """For a message that is too large after decompression. Decompression stops at the limit, so its size is unknown."""
    text = f"grpc: received message after decompression larger than max {message_bytes_max}"
    return _refused(StatusCode.RESOURCE_EXHAUSTED, text)


def unknown_compression(encoding: str) -> ApiError:
    text = f"grpc: Decompressor is not installed for grpc-encoding {quote(encoding)}"
    return _refused(StatusCode.UNIMPLEMENTED, text)


def undeclared_compression() -> ApiError:
    """For a message with the compressed flag but without a grpc-encoding."""
    return _refused(StatusCode.INTERNAL, "grpc: compressed flag set with identity or empty encoding")


def bad_compression(reason: str) -> ApiError:
    return _refused(StatusCode.INTERNAL, f"grpc: failed to decompress the message: {reason}")


def not_by_hand(what: str) -> ApiError:
    """For a change of members or leader in a cluster whose entries are ordered by something outside."""
    text = f"etcdserver: {what} manually: the members of this cluster are its running processes"
    return _refused(StatusCode.FAILED_PRECONDITION, text)


def below_floor(current: str, floor: str) -> ApiError:
    """For a write while the cluster's version is one at which this build does not serve."""
    text = f"etcdserver: the cluster is at version {current}, and must first be raised to {floor}"
    return _refused(StatusCode.UNAVAILABLE, text)


def not_before(what: str, version: str, current: str) -> ApiError:
    """For a request that members at the current cluster version could not read from the log."""
    text = (
        f"etcdserver: {what} needs version {version}, but the cluster is at {current}: it is upgraded once every "
        "member runs the newer build"
    )
    return _refused(StatusCode.FAILED_PRECONDITION, text)


def bad_message(reason: str) -> ApiError:
    """For bytes that cannot be decoded as the request's message.

    `reason` is the decoder's; clients cannot depend on it.
    """
    return _refused(StatusCode.INTERNAL, f"grpc: error unmarshalling request: {reason}")


def bad_timeout(reason: str) -> ApiError:
    return _refused(StatusCode.INTERNAL, f"malformed grpc-timeout: {reason}")
