"""Locks and jobs pass their leases on, and still end as if each had its own."""

from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count
from types import SimpleNamespace

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import client_of, until_keys
from trimaran import errors
from trimaran_client import Client
from trimaran_client.calls.backend import CALL_METADATA, View
from trimaran_client.data.requests import reads_only
from trimaran_client.locks import spare_leases
from trimaran_client.queues import delivery, idle_line

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def late_retirement(monkeypatch):
    monkeypatch.setattr(spare_leases, "_note_use", lambda *_: True)
    monkeypatch.setattr(spare_leases, "REUSE_SHARE", 100)
    monkeypatch.setattr(spare_leases, "REUSE_S_MAX", 600)


class Counting(View):
    generation = 0

    def __init__(self, inner):
        super().__init__(inner)
        self.calls = Counter()

    async def do(self, op, *, endpoint=None):
        self.calls["read" if reads_only(op) else "write"] += 1
        return await self.inner.do(op, endpoint=endpoint)

    async def lease_grant(self, ttl_s, lease_id):
        self.calls["grant"] += 1
        return await self.inner.lease_grant(ttl_s, lease_id)


def lock(client, name="name", **options):
    return client.lock(name, **options)


@asynccontextmanager
async def job(client, name="name", **options):
    await (queue := client.work_queue(name, **options)).enqueue(b"")
    async with queue.take() as taken:
        yield taken


both = pytest.mark.parametrize("use", [lock, job])


async def lease_of(use, client, **options):
    async with use(client, **options) as held:
        return (await client.get(held.key)).lease


async def exists(client, lease_id):
    return (await client.lease_time_to_live(lease_id)).exists


@pytest.mark.parametrize(("use", "expected"), [(lock, {"write": 20}), (job, {"write": 40, "read": 11})])
async def test_lock_takes_two_writes_and_a_job_four(end, use, expected):
    async with client_of(end) as opened:
        client = Client(counting := Counting(opened.backend))
        for number in range(10):
            async with use(client.namespace(str(number))):
                pass
        assert (counting.calls, len(await opened.get_prefix(""))) == (expected | {"grant": 1}, 0)


@both
async def test_use_of_a_spare_lease_starts_no_task(end, monkeypatch, use):
    monkeypatch.setattr("trimaran_client.locks.block.UNWATCHED_S", 600)
    monkeypatch.setattr("trimaran_client.life.detached.GRACE_S", 600)
    async with client_of(end) as client:
        first = await lease_of(use, client)
        with monkeypatch.context() as patch:
            for module in ("tasks", "detached"):
                patch.setattr(f"trimaran_client.life.{module}.spawn", None)
            assert await lease_of(use, client) == first


@both
async def test_orphaned_spare_lease_is_neither_revoked_nor_reused(end, use):
    async with client_of(end) as client:
        first = await lease_of(use, client)
        async with use(client) as held:
            await held.session.orphan()
        assert await lease_of(use, client, name="other") != first
        await client.backend.lives.here().drain()
        assert (await client.get(held.key)).lease == first


@both
async def test_keys_on_the_sessions_lease_end_with_the_block(end, use):
    async with client_of(end) as client:
        await lease_of(use, client)
        async with use(client) as held:
            await client.put("attached", b"", lease=held.session.lease_id)
        async with use(client) as held:
            await held.session.lock("leaked").acquire()
        assert not await client.get_prefix("")


@both
async def test_lease_that_was_revoked_while_idle_is_replaced(end, use):
    async with client_of(end) as client:
        await client.lease_revoke(first := await lease_of(use, client))
        assert await lease_of(use, client) != first


async def test_revoking_a_reused_lease_ends_only_its_current_lock(end):
    async with client_of(end) as client:
        async with client.lock("a") as earlier:
            lease_id = (await client.get(earlier.key)).lease
        async with client.lock("a") as first, client.lock("b") as second:
            with pytest.raises(RuntimeError, match="session is closed"):
                await earlier.acquire()
            await client.lease_revoke(lease_id)
            await first.wait_lost()
            assert await client.txn(compare=[second.held])


@both
async def test_lease_is_not_reused_for_another_ttl_user_or_store(end, use):
    async with client_of(end) as opened:
        client = Client(view := Counting(opened.backend))
        leases = [await lease_of(use, client), await lease_of(use, client, ttl_s=30)]
        token = CALL_METADATA.set((("x-user", "other"),))
        leases += [await lease_of(use, client), await lease_of(use, client)]
        CALL_METADATA.reset(token)
        view.generation += 1
        assert len({*leases, await lease_of(use, client)}) == 5


async def test_lease_is_revoked_if_a_late_request_could_use_it(end):
    class Late(View):
        async def do(self, op, *, endpoint=None):
            if not delayed:
                delayed.append(op)
                raise errors.DeadlineExceeded
            return await self.inner.do(op, endpoint=endpoint)

    delayed = []
    async with client_of(end) as client:
        await lease_of(lock, Client(Late(client.backend)))
        with pytest.raises(errors.LeaseNotFound):
            await client.do(delayed[0])


@both
async def test_retired_lease_is_revoked_unless_it_is_in_use(end, use):
    async with client_of(end) as client:
        retire = client.backend.lives.here().stop_workers  # as closing does
        idle = await lease_of(use, client)
        await retire()
        busy = await lease_of(use, client)
        async with use(client):
            await retire()
            assert (await exists(client, idle), await exists(client, busy)) == (False, True)
        assert not await exists(client, busy)


@both
async def test_lease_is_kept_after_quick_uses_for_a_tenth_of_its_ttl(end, monkeypatch, use):
    monkeypatch.undo()
    monkeypatch.setattr(spare_leases, "REUSE_S_MAX", 600)
    monkeypatch.setattr(spare_leases, "lease_expiry", clock := SimpleNamespace())
    async with client_of(end) as client:
        leases = []
        for now in (0, 61, 62, 121, 123):
            clock.now = partial(float, now)
            leases.append(await lease_of(use, client, ttl_s=600))
        assert list(map(leases.index, leases)) == [0, 1, 2, 2, 4]
        assert not await exists(client, leases[1])


async def test_idle_lease_retires_automatically(end, monkeypatch):
    monkeypatch.setattr(spare_leases, "REUSE_S_MAX", 0.05)
    monkeypatch.setattr(spare_leases, "lease_expiry", SimpleNamespace(now=float))
    async with client_of(end) as client:
        lease_id = await lease_of(lock, client, ttl_s=600)
        with anyio.fail_after(SOON_S):
            while await exists(client, lease_id):
                await anyio.sleep(0.02)


@both
async def test_revert_does_not_bring_back_a_claim_of_an_earlier_user(end, use):
    async with client_of(end) as client:
        async with use(client) as held:
            kv = await client.get(held.key)
        async with use(client, "other"), client.revert(kv.key, to_revision=kv.mod_revision) as revert:
            await revert.apply()
            assert (await exists(client, kv.lease), await client.get(kv.key)) == (True, None)


@both
async def test_lease_is_revoked_if_deleting_the_claim_fails(end, use):
    class Refusing(View):
        async def do(self, op, *, endpoint=None):
            if [type(each) for each in getattr(op, "success", ())] == [trimaran.Delete]:
                raise errors.PermissionDenied
            return await self.inner.do(op, endpoint=endpoint)

    async with client_of(end) as client:
        with suppress(errors.PermissionDenied):
            await lease_of(use, Client(Refusing(client.backend)))
        await until_keys(client, "", 0)


async def test_closing_revokes_an_idle_lease(trimaran_url, tmp_path):
    async with trimaran.connect(trimaran_url) as other:
        async with trimaran.connect(trimaran_url) as client:
            assert await exists(other, lease_id := await lease_of(lock, client, name=str(tmp_path)))
        assert not await exists(other, lease_id)


async def test_take_looks_beyond_any_number_of_claims(end):
    async with client_of(end) as client, AsyncExitStack() as stack:
        queue = client.work_queue("q")
        await client.txn(success=[queue.enqueue_op(b"") for _ in range(45)])
        assert len({(await stack.enter_async_context(queue.take(timeout_s=0))).id for _ in range(45)}) == 45


async def test_idle_consumer_that_has_lost_a_race_lets_others_go_first(end, monkeypatch):
    async def rival(*_):
        async with client.work_queue("q").take():
            pass

    class Slow(Counting):
        async def do(self, op, *, endpoint=None):
            if not reads_only(op):
                await rival()
            return await super().do(op, endpoint=endpoint)

    async def add_job(*_):
        """Adds a job; every sixth wait is cancelled instead."""
        if next(waits) % 6:
            await client.work_queue("q").enqueue(b"")
        else:
            scope.cancel()
            await anyio.sleep_forever()

    waits = count(1)
    monkeypatch.setattr(delivery.Delivery, "_until_changed", add_job)
    monkeypatch.setattr(delivery.Delivery, "_pause", rival)
    monkeypatch.setattr(idle_line, "WAKE_UPS_MAX", 100)  # lining up would write too
    async with client_of(end) as client:
        queue = Client(slow := Slow(client.backend)).work_queue("q")
        for _ in range(2):
            with anyio.CancelScope() as scope:
                await queue.take().__aenter__()
        assert (slow.calls["write"], await queue.count()) == (1, 0)
