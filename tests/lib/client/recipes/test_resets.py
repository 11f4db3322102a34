"""Requests fail with an error that is not an outage, as when a proxy resets their streams."""

import pytest

from tests.lib.client.recipes.several import client_of, keys, until_keys
from trimaran import errors, recipes
from trimaran_client import Client
from trimaran_client.calls.backend import View
from trimaran_client.following.prefix_feed import PrefixFeed
from trimaran_client.life.closing import life_of

pytestmark = pytest.mark.anyio


class Resetting(View):
    """The next requests get the faults in turn. `late` are those that never arrived."""

    def __init__(self, inner, *faults):
        super().__init__(inner)
        self.faults, self.late = list(faults), []

    async def do(self, op, *, endpoint=None):
        if not (fault := self.faults and self.faults.pop(0)):
            return await self.inner.do(op)
        if fault == "overload":
            raise errors.RequestTooManyRequests
        if fault == "response":
            await self.inner.do(op)
        else:
            self.late.append(op)
        raise errors.StatusError(errors.StatusCode.INTERNAL, "stream terminated by RST_STREAM")


@pytest.mark.parametrize("fault", ["response", "overload"])
async def test_failed_acquire_leaves_no_key_although_the_next_read_fails_too(end, fault):
    async with client_of(end) as client, Client(Resetting(client.backend, "response", fault)).session() as session:
        with pytest.raises(errors.StatusError):
            await session.lock("l").acquire()
        await until_keys(client, "l/", 0)


@pytest.mark.parametrize("fault", ["request", "overload"])
async def test_late_dequeue_takes_nothing_although_the_next_write_fails_too(end, fault):
    async with client_of(end) as client:
        await recipes.Queue(client, "q").enqueue(b"value")
        queue = recipes.Queue(Client(backend := Resetting(client.backend, None, "request", fault)), "q")
        with pytest.raises(errors.StatusError):
            await queue.dequeue()
        await life_of(backend).close()
        await client.do(backend.late[0])
        assert await queue.dequeue(timeout_s=0) == b"value"


async def test_value_goes_back_to_its_queue_after_an_overload(end):
    async with client_of(end) as client:
        queue = recipes.Queue(Client(backend := Resetting(client.backend)), "q")
        await queue.enqueue(b"value")
        taken = await queue._values.take(0)
        backend.faults = ["overload"]
        await queue._values.put_back(taken)
        assert await queue.dequeue(timeout_s=0) == b"value"


async def test_feed_continues_if_its_read_after_a_compaction_is_reset(end, monkeypatch):
    async def compacted():
        raise errors.Compacted

    async with client_of(end) as client, PrefixFeed(Client(backend := Resetting(client.backend)), "p/") as feed:
        await feed.next()
        await client.put("p/k", b"v")
        monkeypatch.setattr(feed._watch, "next_batch", compacted)
        backend.faults = ["response"]
        assert [kv.key for kv in (await feed.next()).kvs] == [b"p/k"]
        assert not backend.faults


@pytest.mark.parametrize("successes", [2, 3, 4])
@pytest.mark.parametrize("fault", ["request", "response"])
async def test_double_barrier_whose_last_client_fails_leaves_no_key(end, successes, fault):
    async with client_of(end) as client, Client(backend := Resetting(client.backend)).session() as session:
        backend.faults = [*[None] * successes, fault]
        with pytest.raises(errors.StatusError):
            async with recipes.DoubleBarrier(session, "b", 1):
                pass
        await life_of(backend).close()
        assert await keys(client, "b/") == []
