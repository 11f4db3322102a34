"""Decides which failed calls may be retried, and with what backoff. No write is applied more than once.

Pure; randomness is passed in. A request that may have been applied is never retried. These are retried:
- any request that was definitely not applied: no server has seen it (NotSent), or the server says so and may accept it
  soon (`retry_safe`, and the error is temporary);
- any request that only reads;
- what resumes a long-lived stream: a watch from its last revision, a renewal of a lease.

Source: etcd client/v3/retry.go, retry_interceptor.go (behaviour, which also retries grants and revocations of leases);
client.go (isHaltErr: which errors end a watch).
"""

from __future__ import annotations

from enum import Enum

from trimaran.api import errors
from trimaran.api.errors import ApiError, StatusCode
from trimaran.api.services import SPECS
from trimaran.backoff import Backoff, Random
from trimaran_client.remote.failures import ConnectionLost, NotSent, StreamBroken

#: RPCs that change nothing, or that have the same effect if repeated.
READ_ONLY = frozenset(path for path, spec in SPECS.items() if spec.retryable)
#: Streams that are reopened after any failure of the connection, as in etcd's client.
PERSISTENT_STREAMS = frozenset(path for path, spec in SPECS.items() if spec.client_streaming)
#: Transient errors: this member may accept the request later, or another member may. The request was not applied.
_TRANSIENT = (
    NotSent,
    errors.NoLeader,
    errors.NotLeader,
    errors.NotRecording,
    errors.NotSupportedForLearner,
    errors.RequestTooManyRequests,
    errors.TokenPending,
    errors.WritesPaused,
)
#: RPCs that an etcd follower or etcd's grpc-proxy forwards, and resends if the response is lost. The value is the error
#: of the resent request if the first one was applied.
_FORWARDED: dict[str, type[ApiError]] = {
    "/etcdserverpb.Cluster/MemberPromote": errors.NoLeader,
    "/etcdserverpb.Lease/LeaseGrant": errors.LeaseExist,
    "/etcdserverpb.Lease/LeaseRevoke": errors.LeaseNotFound,
}
#: The token is no longer valid. A new one is requested; the request had no effect.
STALE_TOKEN = (errors.InvalidAuthToken, errors.AuthOldRevision, errors.UserEmpty)
#: Errors caused by the member and not by the request: another member may succeed.
_MEMBER_AT_FAULT = (
    ConnectionLost,
    errors.Repairing,
    errors.NoLeader,
    errors.NotRecording,
    errors.NotSupportedForLearner,
    errors.Stopped,
    errors.Timeout,
    errors.TimeoutDueToConnectionLost,
    errors.TimeoutDueToLeaderFail,
    errors.TimeoutWaitAppliedIndex,
    errors.TokenPending,
)


class RetryVerdict(Enum):
    RAISE = "raise"
    AGAIN = "again"
    NEW_TOKEN = "new token"  # noqa: S105  # the name of a verdict


def adjust_retry_safe(error: ApiError, path: str) -> None:
    """Clear the error's `retry_safe` if it does not hold for this RPC."""
    if_resent = _FORWARDED.get(path)
    if if_resent is not None and isinstance(error, if_resent):
        error.retry_safe = False


def classify_error(error: ApiError, *, read_only: bool, has_user: bool, persistent: bool = False) -> RetryVerdict:
    """What to do about a call that failed with `error`. `persistent` is true for the streams in PERSISTENT_STREAMS."""
    if has_user and isinstance(error, STALE_TOKEN):
        return RetryVerdict.NEW_TOKEN
    if isinstance(error, _TRANSIENT) and error.retry_safe:
        return RetryVerdict.AGAIN
    if read_only and (error.code is StatusCode.UNAVAILABLE or isinstance(error, StreamBroken)):
        return RetryVerdict.AGAIN
    if persistent and error.code is StatusCode.INTERNAL:  # proxies end idle or broken streams with this code
        return RetryVerdict.AGAIN
    return RetryVerdict.RAISE


def is_final(error: ApiError, *, alone: bool, require_leader: bool) -> bool:
    """Whether a temporary error is raised after all members that may be asked have returned it.

    `alone`: only one member may be asked, and the error is about its role, or says that another member must be asked.
    """
    if isinstance(error, errors.NoLeader):
        return require_leader
    if isinstance(error, errors.NotRecording):
        return True
    return alone and isinstance(error, errors.NotLeader | errors.NotSupportedForLearner)


def member_at_fault(error: ApiError) -> bool:
    """Whether the member that returned this error should not be used for a while."""
    return isinstance(error, _MEMBER_AT_FAULT)


def retry_backoff(random: Random) -> Backoff:
    """The waits between the attempts of a call or a stream, in seconds."""
    return Backoff(0.025, 0.4, random)
