"""Which errors guarantee that the request was not applied. A mistake repeats a write, or never retries it.

Decided for etcd 3.4 to 3.7 (server/etcdserver: v3_server.go, server.go, apply/, txn/) and for trimaran: an error is
safe only if neither server can have applied the request.
"""

from __future__ import annotations

import importlib
import pickle
import pkgutil
from collections.abc import Iterator

import pytest

import trimaran_client
from trimaran.api.errors import ApiError, LeaseExist, LeaseNotFound, NoLeader, StatusError
from trimaran.member.access.auth_port import NotChecked
from trimaran_client.recipes.ordering import OrderingViolation
from trimaran_client.remote.retrying import RetryVerdict, adjust_retry_safe, classify_error

SAFE = {
    "the request is validated before it is proposed": """
        EmptyKey ValueProvided LeaseProvided TooManyOps DuplicateKey InvalidSortOption InvalidClientAPIVersion
        RequestTooLarge MemberBadURLs WrongDowngradeVersionFormat UnknownDowngradeAction MissingLeaderKey
    """,
    "the member rejects it on arrival, because of its role or load": """
        RequestTooManyRequests NoLeader NotLeader NotSupportedForLearner NotCapable BadLeaderTransferee Unhealthy
        ClusterIDMismatch ClusterVersionUnavailable NotRecording TokenPending WritesPaused
    """,
    "authentication and authorization come before any change": """
        UserEmpty AuthFailed NoPasswordUser PermissionDenied AuthNotEnabled InvalidAuthToken AuthOldRevision InvalidAuthMgmt
    """,
    "the whole request is checked against the store before any of it is written": """
        KeyNotFound LeaseNotFound LeaseExist LeaseTTLTooLarge Compacted FutureRev ElectionNotLeader LeaseKeysChanged
    """,
    "the change is checked against the current state, which stays unchanged": """
        MemberExist PeerURLExist MemberNotEnoughStarted MemberNotFound LearnerNotReady TooManyLearners
        RootUserNotExist RootRoleNotExist UserAlreadyExist UserNotFound RoleAlreadyExist RoleNotFound RoleEmpty
        PermissionNotGiven RoleNotGranted PermissionNotGranted
        InvalidDowngradeTargetVersion DowngradeInProcess NoInflightDowngrade
    """,
    "while the alarm is on, entries are rejected instead of applied": "Corrupt",
    "it is returned only for reads": """
        ElectionNoLeader RangeStreamSorted RangeStreamFiltered WatchCompacted OrderingViolation HistoryCompacted TimesUnavailable
        StoreReplaced
    """,
    "no server has acted on it": "NotSent OldCluster Abandoned",
}
UNKNOWN = {
    "etcd applies the write before it checks the quota (apply/quota.go)": "NoSpace",
    "an etcd follower may have forwarded the promotion and retried it (server.go PromoteMember)": "MemberNotLearner",
    "it was proposed, and its outcome was not awaited": """
        Stopped Timeout TimeoutDueToLeaderFail TimeoutDueToConnectionLost TimeoutWaitAppliedIndex TimeoutLeaderTransfer
        HistoryLost Repairing LeaderChanged Canceled DeadlineExceeded ContextDeadlineExceeded ContextCanceled
    """,
    "the connection ended while it was in flight": "ConnectionLost StreamBroken ClientClosed Deadline CallTimeout",
    "it ends a wait or a block, part of which may have been applied": """
        WatchCanceled SessionExpired LeaseLost SessionLost LockLost LeadershipLost PlaceLost JobLost WatchClosed
    """,
    "a write may have reached either cluster; other calls set it on the instance": "MixedClusters",
    "its meaning is unknown": "StatusError",
    "only members receive it": NotChecked.__name__,
}


def _errors(base: type[ApiError] = ApiError) -> Iterator[type[ApiError]]:
    for error in base.__subclasses__():
        if error.__module__.startswith(("trimaran.", "trimaran_client.")) and not error.__name__.startswith("_"):
            yield error
        yield from _errors(error)


def _names(reasons: dict[str, str]) -> list[str]:
    return [name for names in reasons.values() for name in names.split()]


def test_every_error_has_a_justified_retry_safe_value() -> None:
    for module in pkgutil.walk_packages(trimaran_client.__path__, "trimaran_client."):
        importlib.import_module(module.name)
    told = {error.__name__: error.retry_safe for error in _errors()}
    assert told == dict.fromkeys(_names(SAFE), True) | dict.fromkeys(_names(UNKNOWN), False)
    assert len(told) == len(_names(SAFE)) + len(_names(UNKNOWN))


@pytest.mark.parametrize(
    ("path", "error"),
    [("Cluster/MemberPromote", NoLeader), ("Lease/LeaseGrant", LeaseExist), ("Lease/LeaseRevoke", LeaseNotFound)],
)
def test_forwarded_request_may_have_been_applied_the_first_time(path: str, error: type[ApiError]) -> None:
    """An etcd follower forwards it (server.go PromoteMember), and so does etcd's grpc-proxy (client/v3/retry.go)."""
    sent_on, put = error(), error()
    adjust_retry_safe(sent_on, f"/etcdserverpb.{path}")
    adjust_retry_safe(put, "/etcdserverpb.KV/Put")
    assert (sent_on.retry_safe, put.retry_safe) == (False, True)
    assert classify_error(sent_on, read_only=False, has_user=False) is RetryVerdict.RAISE


def test_retry_safe_survives_pickling() -> None:
    for error in (OrderingViolation(9, 6), NoLeader(), StatusError(NoLeader.code, "away")):
        error.retry_safe = False
        assert not pickle.loads(pickle.dumps(error)).retry_safe
