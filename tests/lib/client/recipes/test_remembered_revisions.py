"""Ordered and leasing clients remember a revision. Nothing that they have done or seen may be newer than their reads."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lib.client.recipes.several import client_of, clients
from trimaran import errors, recipes
from trimaran.api import messages as pb
from trimaran_client import Client, Get
from trimaran_client.calls.backend import View

pytestmark = pytest.mark.anyio


class Lagging(View):
    """Serializable reads stay at `revision`, unless they ask for the endpoint "leader"."""

    endpoints = ("leader",)
    revision = linearizable_reads = 0

    async def do(self, op, *, endpoint=None):
        if isinstance(op, Get) and op.serializable and endpoint != "leader":
            return replace(await self.inner.do(replace(op, revision=self.revision)), revision=self.revision)
        self.linearizable_reads += isinstance(op, Get) and not op.serializable
        return await self.inner.do(op)


@pytest.mark.parametrize("way", ["block", "revoke", "second revoke", "time to live", "raw call"])
async def test_ordered_client_does_not_read_a_key_that_it_knows_is_gone(end, way):
    async with clients(end, 1) as [plain]:
        client, key = recipes.ordered(Client(backend := Lagging(plain.backend))), end.key("k").encode()
        async with client.lease(60, revoke=way == "block") as lease:
            backend.revision = (await client.put(key, b"v", lease=lease.id)).revision
        if way == "revoke":
            await client.lease_revoke(lease.id)
        elif way == "second revoke":
            await plain.lease_revoke(lease.id)
            with pytest.raises(errors.LeaseNotFound):
                await client.lease_revoke(lease.id)
        elif way == "time to live":
            await plain.lease_revoke(lease.id)
            await client.lease_time_to_live(lease.id)
        elif way == "raw call":
            await client.backend.call(
                "/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest(key=key).SerializeToString()
            )
        assert [await client.get(key, serializable=True) for _ in range(3)] == [None] * 3
        assert backend.linearizable_reads <= 1
        with pytest.raises(recipes.OrderingViolation):
            await client.backend.do(Get(key, serializable=True), endpoint="follower")


@pytest.mark.parametrize("prefetch", [[], ["price"]])
@pytest.mark.parametrize("isolation", recipes.Isolation)
async def test_stm_over_a_leasing_client_sees_every_earlier_write(end, isolation, prefetch):
    async def buy(txn):
        assert (await txn.get("price"), await txn.get("balance")) == (None, b"100")

    async with client_of(end) as client, recipes.leasing(client, "_/") as shop, recipes.leasing(client, "_/") as bank:
        await shop.get("price")
        await bank.put("balance", b"100")
        await recipes.stm(shop, buy, isolation=isolation, prefetch=prefetch)


async def test_history_over_a_leasing_client_has_every_earlier_write(end):
    async with client_of(end) as client, recipes.leasing(client, "_/") as cached:
        await cached.get("p")
        put = await client.put("p/1", b"v")
        async with cached.history("p", prefix=True, start_revision=put.revision) as history:
            assert len([change async for change in history]) == 1


async def test_ordered_client_accepts_local_reads_after_a_watch_or_a_revocation(end):
    async with client_of(end) as plain, recipes.leasing(plain, "_/") as cached:
        client, lease = recipes.ordered(cached), await plain.lease_grant(60)
        await client.get("owned")
        async with client.watch("k") as watch:
            await plain.put("k", b"v", lease=lease.id)
            await anext(watch)
        assert await client.get("owned") is None
        assert (await client.lease_time_to_live(lease.id, keys=True)).keys == (b"k",)
        await client.lease_revoke(lease.id)
        assert await client.get("owned") is None


async def test_write_of_a_leasing_client_does_not_visit_all_owned_keys(end):
    class Unlistable(dict):
        __iter__ = keys = values = items = None

    async with client_of(end) as client, recipes.leasing(client, "_/") as ada, recipes.leasing(client, "_/") as bob:
        for owner, key in (ada, "a"), (ada, "b/1"), (bob, "b/2"), (ada, "c"):
            await owner.get(key)
        ada._owned._owned = Unlistable(ada._owned._owned)
        await ada.put("b/1", b"v")
        await ada.delete_prefix("b/")
        assert await ada.get("b/1") is None
        await ada.delete_prefix("_/c")
        assert (ada.owns("a"), ada.owns("c")) == (True, False)
