"""Whatever depends on a lease is lost as soon as its key may be gone, before any task has run."""

import inspect
from contextlib import suppress

import anyio
import pytest

import trimaran
from tests.lib.client.recipes.several import client_of
from trimaran import errors, recipes
from trimaran_client import Client
from trimaran_client.calls.backend import View
from trimaran_client.leases import lease_expiry

pytestmark = pytest.mark.anyio

TTL_S = 600


@pytest.fixture
def suspend(monkeypatch):
    """Only the clock of leases moves, as when the machine is suspended."""

    def jump(by_s):
        before = lease_expiry.now
        monkeypatch.setattr(lease_expiry, "now", lambda: before() + by_s)

    return jump


def queue_of(client):
    is_async = inspect.iscoroutinefunction(client.increment)
    return (recipes.WorkQueue if is_async else recipes.BlockingWorkQueue)(client, "q", ttl_s=TTL_S)


HOLDERS = {
    "lease": (lambda client: client.lease(TTL_S), errors.LeaseLost),
    "session": (lambda client: client.session(ttl_s=TTL_S), recipes.SessionLost),
    "lock": (lambda client: client.lock("l", ttl_s=TTL_S), recipes.LockLost),
    "permit": (lambda client: client.semaphore("s", 1, ttl_s=TTL_S), recipes.LockLost),
    "leadership": (lambda client: client.election("e").campaign(b"", ttl_s=TTL_S), recipes.LeadershipLost),
    "job": (lambda client: queue_of(client).take(), recipes.JobLost),
}


def assert_lost_after_the_ttl(held, error, suspend):
    assert not held.lost
    held.check()
    suspend(TTL_S)
    assert held.lost
    with pytest.raises(error):
        held.check()


@pytest.mark.parametrize("name", HOLDERS)
async def test_holder_knows_of_its_loss_without_awaiting(end, suspend, name):
    hold, error = HOLDERS[name]
    async with client_of(end) as client:
        await queue_of(client).enqueue(b"")
        with suppress(recipes.JobLost):
            async with hold(client) as held:
                assert_lost_after_the_ttl(held, error, suspend)
                await held.wait_lost()
        assert held.lost or name in ("lock", "permit")


@pytest.mark.parametrize("embedded", [False, True])
def test_blocking_holder_knows_of_its_loss(trimaran_url, tmp_path, suspend, embedded):
    node = {"data_dir": tmp_path, "storage": "memory"}
    with trimaran.open_node_blocking(**node) if embedded else trimaran.connect_blocking(trimaran_url) as whole:
        client = whole.namespace(tmp_path.name + "/")
        queue_of(client).enqueue(b"")
        for hold, error in HOLDERS.values():
            with suppress(recipes.JobLost), hold(client) as held:
                assert_lost_after_the_ttl(held, error, suspend)


@pytest.mark.parametrize(("delay_s", "is_lost"), [(0.2 * TTL_S, True), (2 * TTL_S, False)])
async def test_ttl_counts_from_the_request_and_a_very_late_grant_is_renewed_first(end, suspend, delay_s, is_lost):
    class Slow(View):
        async def lease_grant(self, ttl_s, lease_id):
            grant = await super().lease_grant(ttl_s, lease_id)
            suspend(delay_s)
            return grant

    async with client_of(end) as client, Client(Slow(client.backend)).lease(TTL_S) as lease:
        suspend(0.8 * TTL_S)
        assert lease.lost == is_lost


def test_late_response_does_not_revive_a_lease(suspend):
    expiry = lease_expiry.Expiry(lease_expiry.now(), TTL_S)
    suspend(TTL_S)
    expiry.extend(lease_expiry.now() - 1, TTL_S)
    assert expiry.has_passed


async def test_lock_of_an_orphaned_session_and_a_leased_key_are_lost_after_the_ttl(end, suspend):
    async with client_of(end) as client, client.session(ttl_s=TTL_S) as session, session.lock("l") as lock:
        await session.orphan()
        async with recipes.leasing(client, "leasing/", ttl_s=TTL_S) as cached:
            await cached.get("k")
            assert cached.owns("k")
            assert_lost_after_the_ttl(lock, recipes.LockLost, suspend)
            assert not cached.owns("k")


async def test_block_of_an_orphaned_lock_is_cancelled_after_the_ttl(end, suspend):
    async with client_of(end) as client, client.session(ttl_s=TTL_S) as session, session.lock("l") as lock:
        await session.orphan()
        with suppress(recipes.LockLost), lock.cancel_on_loss() as scope:
            suspend(TTL_S)
            await anyio.sleep_forever()
        assert scope.cancelled_caught


async def test_lock_can_be_checked_in_another_thread(end, suspend):
    async with client_of(end) as client, client.lock("l", ttl_s=TTL_S) as lock:
        await anyio.to_thread.run_sync(assert_lost_after_the_ttl, lock, recipes.LockLost, suspend)
