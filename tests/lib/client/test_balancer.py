"""Which member gets a request and which is avoided, with members whose probe responses the test controls."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import anyio
import anyio.lowlevel
import pytest

from tests.lib.client.ends import SOON_S
from tests.lib.client.proxy import Proxy
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.messages import StatusResponse
from trimaran_client.remote.balancer import LAG_ENTRIES_MAX, Balancer
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_client.remote.settings import ChannelSettings

pytestmark = pytest.mark.anyio

WELL = StatusResponse(leader=1, raftIndex=100_000, raftAppliedIndex=100_000)


class Members:
    """Two endpoints of one real server, and how each responds to a probe."""

    def __init__(self, urls: list[str]) -> None:
        self.urls = urls
        self.said: dict[str, StatusResponse | ApiError] = dict.fromkeys(urls, WELL)
        self.balancer: Balancer
        self.proxies: list[Proxy] = []
        self.times_asked = 0

    async def status(self, channel: Channel) -> StatusResponse:
        await anyio.lowlevel.checkpoint()
        self.times_asked += 1
        said = self.said[channel.endpoint.url]
        if isinstance(said, ApiError):
            raise said
        return said

    async def until(self, condition: Callable[[], bool]) -> None:
        with anyio.fail_after(SOON_S):
            while not condition():
                await anyio.sleep(0.005)

    async def asked(self, times: int = 12) -> list[str]:
        return [(await self.balancer.pick()).endpoint.url for _ in range(times)]


@asynccontextmanager
async def two_members(server_url: str, probe_interval_s: float = 0.02) -> AsyncIterator[Members]:
    port = parse_endpoint(server_url).port
    with Proxy(port) as one, Proxy(port) as two:
        members = Members([one.url, two.url])
        members.proxies = [one, two]
        async with anyio.create_task_group() as tasks:
            balancer = Balancer(ChannelSettings(), tasks, random.Random(1), probe_interval_s, members.status)
            members.balancer = balancer
            balancer.set_endpoints([parse_endpoint(url) for url in members.urls])
            balancer.start_probing()
            while len({(await balancer.pick()).endpoint.url for _ in range(4)}) < 2:
                await anyio.sleep(0.005)
            yield members
            balancer.close()
            tasks.cancel_scope.cancel()


async def test_clients_with_one_list_start_at_different_endpoints(trimaran_url: str) -> None:
    async def first_choice(seed: int) -> str:
        async with anyio.create_task_group() as tasks:
            balancer = Balancer(ChannelSettings(), tasks, random.Random(seed), 60, members.status)
            balancer.set_endpoints([parse_endpoint(url) for url in members.urls])
            await members.until(lambda: all(balancer.find(url).channel.connected for url in members.urls))
            chosen = await balancer.pick()
            balancer.close()
            tasks.cancel_scope.cancel()
        return chosen.endpoint.url

    async with two_members(trimaran_url) as members:
        assert {await first_choice(seed) for seed in range(8)} == set(members.urls)


async def test_healthy_endpoints_are_used_round_robin(trimaran_url: str) -> None:
    async with two_members(trimaran_url) as members:
        asked = await members.asked()
        assert asked[::2] == [asked[0]] * 6
        assert asked[1::2] == [asked[1]] * 6
        assert asked[0] != asked[1]


@pytest.mark.parametrize(
    ("said", "why"),
    [
        (
            StatusResponse(leader=1, raftIndex=100_000, raftAppliedIndex=100_000 - LAG_ENTRIES_MAX - 1),
            f"it is {LAG_ENTRIES_MAX + 1} entries behind",
        ),
        (StatusResponse(leader=1, raftIndex=90_000, raftAppliedIndex=90_000), "it is 10000 entries behind"),
        (StatusResponse(leader=0, raftIndex=100_000, raftAppliedIndex=100_000), "it has no leader"),
        (StatusResponse(leader=1, raftIndex=100_000, raftAppliedIndex=100_000, isLearner=True), "it is a learner"),
        (errors.DeadlineExceeded("it did not say"), "it did not say"),
        (errors.NoLeader(), "no leader"),
    ],
)
async def test_unhealthy_endpoint_is_skipped_until_it_recovers(
    trimaran_url: str, said: StatusResponse | ApiError, why: str
) -> None:
    async with two_members(trimaran_url) as members:
        ill, other = members.urls
        sub = next(sub for sub in [await members.balancer.pick() for _ in range(2)] if sub.endpoint.url == ill)
        members.said[ill] = said
        await members.until(lambda: ill in members.balancer.passed_over)
        assert why in members.balancer.passed_over[ill]
        assert sub.left.is_set()
        assert set(await members.asked()) == {other}
        members.said[ill] = WELL
        await members.until(lambda: not members.balancer.passed_over)
        assert set(await members.asked()) == {ill, other}
        assert not sub.left.is_set()


@pytest.mark.parametrize("said", [errors.PermissionDenied(), errors.InvalidAuthToken(), errors.UserEmpty()])
async def test_endpoint_that_denies_status_requests_is_still_used(trimaran_url: str, said: ApiError) -> None:
    async with two_members(trimaran_url) as members:
        ill, other = members.urls
        members.said[ill] = said
        members.said[other] = errors.NoLeader()
        await members.until(lambda: other in members.balancer.passed_over)
        assert ill not in members.balancer.passed_over


async def test_lag_within_the_limit_is_tolerated(trimaran_url: str) -> None:
    async with two_members(trimaran_url) as members:
        one, other = members.urls
        members.said[one] = StatusResponse(leader=1, raftIndex=100_000, raftAppliedIndex=100_000 - LAG_ENTRIES_MAX)
        members.said[other] = errors.NoLeader()
        await members.until(lambda: other in members.balancer.passed_over)
        assert one not in members.balancer.passed_over


@pytest.mark.parametrize("one_is_gone", [False, True])
async def test_members_of_a_restored_cluster_do_not_lag_behind_the_old_one(
    trimaran_url: str, one_is_gone: bool
) -> None:
    """Its log is shorter than the one seen before. `one_is_gone`: a member of the old cluster that never comes back."""
    async with two_members(trimaran_url) as members:
        await members.until(lambda: members.times_asked >= 4)
        gone, other = members.urls
        members.said[other] = StatusResponse(leader=1, raftIndex=10, raftAppliedIndex=10)
        if one_is_gone:
            members.said[gone] = errors.Stopped()
            members.proxies[0].cut()
        else:
            members.said[gone] = members.said[other]
        before = members.times_asked
        await members.until(lambda: members.times_asked >= before + 4)
        await members.until(lambda: other not in members.balancer.passed_over)
        assert other in await members.asked()


async def test_some_endpoint_is_used_if_none_is_healthy(trimaran_url: str) -> None:
    async with two_members(trimaran_url) as members:
        for url in members.urls:
            members.said[url] = errors.NoLeader()
        await members.until(lambda: len(members.balancer.passed_over) == 2)
        assert set(await members.asked()) == set(members.urls)


async def test_failed_call_skips_its_member_immediately(trimaran_url: str) -> None:
    async with two_members(trimaran_url) as members:
        sub = await members.balancer.pick()
        members.balancer.report(sub, errors.Compacted())
        assert not members.balancer.passed_over
        members.balancer.report(sub, errors.Timeout())
        assert sub.endpoint.url in members.balancer.passed_over
        await members.until(lambda: not members.balancer.passed_over)  # until a probe succeeds


async def test_timeout_triggers_a_status_check_of_the_member(trimaran_url: str) -> None:
    async with two_members(trimaran_url, probe_interval_s=3600) as members:
        sub = await members.balancer.pick()
        members.balancer.report(sub, errors.DeadlineExceeded())
        await members.until(lambda: not sub.suspected)
        assert not members.balancer.passed_over
        members.said[sub.endpoint.url] = errors.DeadlineExceeded("it did not say")
        members.balancer.report(sub, errors.DeadlineExceeded())
        await members.until(lambda: sub.endpoint.url in members.balancer.passed_over)


async def test_single_endpoint_is_never_skipped(trimaran_url: str) -> None:
    async with two_members(trimaran_url) as members:
        members.balancer.set_endpoints([parse_endpoint(members.urls[0])])
        sub = await members.balancer.pick()
        members.balancer.report(sub, errors.NoLeader())
        assert not members.balancer.passed_over


async def test_cancelled_status_check_allows_another(trimaran_url: str) -> None:
    async with two_members(trimaran_url, probe_interval_s=3600) as members:
        sub = await members.balancer.pick()
        sub.suspected = True
        members.balancer._status = lambda _: anyio.sleep_forever()
        with anyio.move_on_after(0):
            await members.balancer._check_status(sub)
        assert not sub.suspected
