"""Retries of one call: what ends them, and whether the caller may assume that the request had no effect."""

from __future__ import annotations

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran_client.calls.backend import CallOptions
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.caller import Deadline, _Attempts
from trimaran_client.remote.channel import Channel, Metadata
from trimaran_client.remote.failures import NotSent
from trimaran_client.remote.retrying import is_final

pytestmark = pytest.mark.anyio

PUT = "/etcdserverpb.KV/Put"


class Script:
    """An operation that raises each error in turn, then returns its response or, without one, waits forever."""

    def __init__(self, *failures: ApiError, responds: bool = True) -> None:
        self._failures = list(failures)
        self._responds = responds
        self.attempts = 0

    async def __call__(self, channel: Channel, metadata: Metadata, timeout_s: float | None) -> bytes:
        self.attempts += 1
        await anyio.lowlevel.checkpoint()
        if self._failures:
            raise self._failures.pop(0)
        if not self._responds:
            await anyio.sleep_forever()
        return b"response"


async def attempt(url: str, script: Script, options: CallOptions, *, endpoint: str | None = None) -> bytes:
    async with trimaran.connect(url) as client:
        await client.get("connected")
        assert isinstance(client.backend, RemoteBackend)
        with anyio.fail_after(SOON_S):
            return await client.backend.caller.attempt(PUT, script, options, endpoint=endpoint)


async def test_request_in_flight_at_the_deadline_is_not_reported_as_unsent(trimaran_url: str) -> None:
    """A caller that assumes the request was not sent would send a write twice."""
    script = Script(NotSent(trimaran_url, "gone"), responds=False)
    with pytest.raises(Deadline) as late:
        await attempt(trimaran_url, script, CallOptions(timeout_s=0.3))
    assert script.attempts == 2
    assert not late.value.retry_safe


async def test_deadline_noticed_first_by_the_server_raises_the_same_error(trimaran_url: str) -> None:
    with pytest.raises(Deadline):
        await attempt(trimaran_url, Script(errors.ContextDeadlineExceeded()), CallOptions(timeout_s=SOON_S))
    with pytest.raises(errors.ContextDeadlineExceeded):
        await attempt(trimaran_url, Script(errors.ContextDeadlineExceeded()), CallOptions())


async def test_retries_at_an_explicit_endpoint_back_off(trimaran_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses = []

    async def pause(attempts: object) -> None:
        pauses.append(attempts)
        await anyio.lowlevel.checkpoint()

    monkeypatch.setattr(_Attempts, "_pause", pause)
    script = Script(*[errors.RequestTooManyRequests() for _ in range(5)])
    assert await attempt(trimaran_url, script, CallOptions(), endpoint=trimaran_url) == b"response"
    assert len(pauses) == 5


async def test_explicit_endpoint_error_is_not_retried_elsewhere(trimaran_url: str) -> None:
    for refusal in (errors.NotLeader(), errors.NotSupportedForLearner()):
        with pytest.raises(type(refusal)):
            await attempt(trimaran_url, Script(refusal), CallOptions(), endpoint=trimaran_url)
        assert await attempt(trimaran_url, Script(refusal), CallOptions()) == b"response"


async def test_no_leader_is_final_when_a_leader_is_required(trimaran_url: str) -> None:
    with pytest.raises(errors.NoLeader):
        await attempt(trimaran_url, Script(errors.NoLeader()), CallOptions(require_leader=True))
    assert await attempt(trimaran_url, Script(errors.NoLeader()), CallOptions()) == b"response"


def test_error_that_another_member_may_not_return_is_not_final() -> None:
    for error in (errors.NotLeader(), errors.NotSupportedForLearner(), errors.RequestTooManyRequests()):
        assert not is_final(error, alone=False, require_leader=True)
