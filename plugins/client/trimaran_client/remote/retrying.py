"""Decides which failed calls may be repeated, and after what wait. No write takes effect more than once.

Pure; randomness is passed in. A request that may have taken effect is never repeated. These are repeated:
- any request that certainly had no effect: no server has seen it (NotSent), or the server says so and may accept it
  soon (`retry_safe`, and the error is temporary);
- any request that only reads;
- what resumes a long-lived stream: a watch from its last revision, a renewal of a lease.

Source: etcd client/v3/retry.go, retry_interceptor.go (behaviour, which also repeats grants and revocations of leases);
client.go (isHaltErr: which errors end a watch).
"""

from __future__ import annotations

from enum import Enum
from typing import Protocol

from trimaran.api import errors
from trimaran.api.errors import ApiError, StatusCode
from trimaran_client.remote.failures import ConnectionLost, NotSent

#: RPCs that change nothing, or that have the same effect if repeated.
READ_ONLY = frozenset(
    {
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.KV/RangeStream",
        "/etcdserverpb.Lease/LeaseTimeToLive",
        "/etcdserverpb.Lease/LeaseLeases",
        "/etcdserverpb.Lease/LeaseKeepAlive",
        "/etcdserverpb.Watch/Watch",
        "/etcdserverpb.Cluster/MemberList",
        "/etcdserverpb.Maintenance/Status",
        "/etcdserverpb.Maintenance/Hash",
        "/etcdserverpb.Maintenance/HashKV",
        "/etcdserverpb.Maintenance/Snapshot",
        "/etcdserverpb.Auth/Authenticate",
        "/etcdserverpb.Auth/AuthStatus",
        "/etcdserverpb.Auth/UserGet",
        "/etcdserverpb.Auth/UserList",
        "/etcdserverpb.Auth/RoleGet",
        "/etcdserverpb.Auth/RoleList",
    }
)
#: Streams that are reopened after any failure of the connection, as in etcd's client.
LASTING = frozenset({"/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"})
#: Errors of a member that may accept the request later, or that another member does not have. Nothing was done.
_PASSING = (
    NotSent,
    errors.NoLeader,
    errors.NotLeader,
    errors.NotSupportedForLearner,
    errors.RequestTooManyRequests,
)
#: RPCs that a non-leading etcd or etcd's grpc-proxy forwards, and repeats if the answer is lost. The value is the error
#: of the repeated request if the first one took effect.
_SENT_ON: dict[str, type[ApiError]] = {
    "/etcdserverpb.Cluster/MemberPromote": errors.NoLeader,
    "/etcdserverpb.Lease/LeaseGrant": errors.LeaseExist,
    "/etcdserverpb.Lease/LeaseRevoke": errors.LeaseNotFound,
}
#: The token is no longer valid. A new one is requested; the request had no effect.
STALE_TOKEN = (errors.InvalidAuthToken, errors.AuthOldRevision, errors.UserEmpty)
#: Errors caused by the member and not by the request: another member may succeed.
_MEMBER_AT_FAULT = (
    ConnectionLost,
    errors.NoLeader,
    errors.NotSupportedForLearner,
    errors.Stopped,
    errors.Timeout,
    errors.TimeoutDueToConnectionLost,
    errors.TimeoutDueToLeaderFail,
    errors.TimeoutWaitAppliedIndex,
)


class RetryVerdict(Enum):
    RAISE = "raise"
    AGAIN = "again"
    NEW_TOKEN = "new token"  # noqa: S105  # the name of a verdict


def heed_path(error: ApiError, path: str) -> None:
    """Clear the error's `retry_safe` if it does not hold for this RPC."""
    told = _SENT_ON.get(path)
    if told is not None and isinstance(error, told):
        error.retry_safe = False


def judge(error: ApiError, *, read_only: bool, has_user: bool, lasts: bool = False) -> RetryVerdict:
    """What to do about a call that failed with `error`. `lasts` is true for the streams in LASTING."""
    if has_user and isinstance(error, STALE_TOKEN):
        return RetryVerdict.NEW_TOKEN
    if isinstance(error, _PASSING) and error.retry_safe:
        return RetryVerdict.AGAIN
    if read_only and error.code is StatusCode.UNAVAILABLE:
        return RetryVerdict.AGAIN
    if lasts and error.code is StatusCode.INTERNAL:  # proxies end idle or broken streams with this code
        return RetryVerdict.AGAIN
    return RetryVerdict.RAISE


def is_final(error: ApiError, *, alone: bool, require_leader: bool) -> bool:
    """Whether a temporary error is raised after all members that may be asked have returned it.

    `alone`: only one member may answer, and the error is about its role, or says that another member must be asked.
    """
    if isinstance(error, errors.NoLeader):
        return require_leader
    return alone and isinstance(error, errors.NotLeader | errors.NotSupportedForLearner)


def member_at_fault(error: ApiError) -> bool:
    """Whether the member that returned this error should not be used for a while."""
    return isinstance(error, _MEMBER_AT_FAULT)


class Random(Protocol):
    def random(self) -> float: ...


class Backoff:
    """Waits that double from `first_s` to `longest_s`, randomly shortened by up to half, so that clients spread out."""

    __slots__ = ("_first_s", "_longest_s", "_next_s", "_random")

    def __init__(self, random: Random, first_s: float = 0.025, longest_s: float = 0.4) -> None:
        self._random = random
        self._first_s = first_s
        self._longest_s = longest_s
        self._next_s = first_s

    def next_s(self) -> float:
        wait_s = self._next_s
        self._next_s = min(2 * wait_s, self._longest_s)
        return wait_s * (1 - self._random.random() / 2)

    def reset(self) -> None:
        self._next_s = self._first_s
