"""At most once: which requests may be retried, as a table of every error and every kind of request."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from trimaran.api import errors
from trimaran.api.errors import ERRORS, ApiError, StatusCode, StatusError
from trimaran.api.services import RPCS
from trimaran.backoff import Backoff
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_client.remote.grpc import reset_error
from trimaran_client.remote.retrying import (
    PERSISTENT_STREAMS,
    READ_ONLY,
    RetryVerdict,
    classify_error,
    member_at_fault,
)
from trimaran_h2.frames import ErrorCode

LOST = ConnectionLost("http://127.0.0.1:2379", "reset")
UNSENT = NotSent("http://127.0.0.1:2379", "refused")
ALL = [LOST, UNSENT, StatusError(StatusCode.UNAVAILABLE, "proxy is away"), *[each() for each in ERRORS.values()]]


@pytest.mark.parametrize("error", ALL, ids=lambda error: type(error).__name__)
def test_write_is_retried_only_if_it_was_definitely_not_applied(error: ApiError) -> None:
    verdict = classify_error(error, read_only=False, has_user=True)
    assert error.retry_safe or verdict is RetryVerdict.RAISE


def test_read_is_retried_whenever_the_member_is_unavailable() -> None:
    for error in ALL:
        if error.code is StatusCode.UNAVAILABLE:
            assert classify_error(error, read_only=True, has_user=False) is RetryVerdict.AGAIN


def test_stream_that_is_reset_as_stalled_is_retried_only_for_a_read() -> None:
    stalled = reset_error(ErrorCode.INTERNAL_ERROR, "reset")
    assert classify_error(stalled, read_only=True, has_user=False) is RetryVerdict.AGAIN
    assert classify_error(stalled, read_only=False, has_user=False) is RetryVerdict.RAISE
    invalid = reset_error(ErrorCode.PROTOCOL_ERROR, "reset")
    assert classify_error(invalid, read_only=True, has_user=False) is RetryVerdict.RAISE


def test_internal_error_fails_a_call_but_reopens_a_persistent_stream() -> None:
    """etcd client/v3/client.go isHaltErr, used only for watches and lease renewals."""
    broken = StatusError(StatusCode.INTERNAL, "stream terminated by RST_STREAM")
    assert classify_error(broken, read_only=False, has_user=True) is RetryVerdict.RAISE
    assert classify_error(broken, read_only=True, has_user=True) is RetryVerdict.RAISE
    assert classify_error(broken, read_only=True, has_user=True, persistent=True) is RetryVerdict.AGAIN
    assert PERSISTENT_STREAMS <= READ_ONLY


@pytest.mark.parametrize("error", [errors.Compacted(), errors.PermissionDenied(), errors.EmptyKey(), errors.NoSpace()])
def test_permanent_error_is_raised(error: ApiError) -> None:
    assert classify_error(error, read_only=True, has_user=True) is RetryVerdict.RAISE


@pytest.mark.parametrize("error", [errors.InvalidAuthToken(), errors.AuthOldRevision(), errors.UserEmpty()])
def test_stale_token_is_renewed_only_if_there_is_a_user(error: ApiError) -> None:
    assert classify_error(error, read_only=False, has_user=True) is RetryVerdict.NEW_TOKEN
    assert classify_error(error, read_only=False, has_user=False) is RetryVerdict.RAISE


def test_read_only_methods_exist() -> None:
    assert set(RPCS) >= READ_ONLY


def test_no_method_that_changes_something_counts_as_read_only() -> None:
    changes = (
        *(
            "Put",
            "Delete",
            "Txn",
            "Compact",
            "Grant",
            "Revoke",
            "Add",
            "Remove",
            "Update",
            "Promote",
            "Enable",
            "Disable",
        ),
        *("Change", "Move", "Defragment", "Downgrade", "Alarm", "Lock", "Campaign", "Proclaim", "Resign"),
    )
    assert not [path for path in READ_ONLY if any(word in path.rpartition("/")[2] for word in changes)]


def test_member_is_blamed_for_its_state_and_not_for_invalid_requests() -> None:
    assert member_at_fault(LOST)
    assert member_at_fault(errors.NoLeader())
    assert not member_at_fault(errors.Compacted())
    assert not member_at_fault(errors.RequestTooManyRequests())


def test_backoff_doubles_up_to_a_limit() -> None:
    backoff = Backoff(0.1, 1.0, random.Random(7))
    waits = [backoff.next_wait() for _ in range(20)]
    for number, wait in enumerate(waits):
        full = min(0.1 * 2**number, 1.0)
        assert full / 2 <= wait <= full
    assert len(set(waits)) == len(waits)
    assert all(later > earlier / 2 for earlier, later in pairwise(waits))
    backoff.reset()
    assert backoff.next_wait() <= 0.1
