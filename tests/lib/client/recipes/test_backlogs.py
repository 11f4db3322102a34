"""A plain queue with many values."""

from random import Random

import pytest

from tests.lib.client.recipes.several import clients, completed_reads
from trimaran import Put
from trimaran_client.queues import oldest

pytestmark = pytest.mark.anyio


async def test_draining_a_backlog_sorts_it_only_a_few_times(end, monkeypatch):
    monkeypatch.setattr(oldest, "_LISTED_MIN", 16)
    async with clients(end, 3) as consumers:
        await consumers[0].txn(success=[Put(end.key(f"q/{number:019}"), b"%d" % number) for number in range(100, 220)])
        views = [each.namespace(end.key()) for each in consumers * 40]
        reads = [completed_reads(view, monkeypatch) for view in views]
        assert sorted([int(await view.queue("q").dequeue()) for view in views]) == list(range(100, 220))
    assert sum(read.sort_by == "mod_revision" for each in reads for read in each) <= 3 * 8
    assert sum(map(len, reads)) <= 180


@pytest.mark.parametrize("reads_max", [1, 16])
async def test_values_leave_in_the_order_of_their_revisions_whatever_their_keys(end, monkeypatch, reads_max):
    for name, value in {"_LISTED_MIN": 8, "_WINDOW": 2, "_READS_MAX": reads_max}.items():
        monkeypatch.setattr(oldest, name, value)
    random, expected = Random(reads_max), {}
    async with clients(end, 3) as consumers:
        client, queues = consumers[0].namespace(end.key()), [each.queue(end.key("q")) for each in consumers]
        for step in range(200):
            if expected and random.random() < step / 200:
                assert await random.choice(queues).dequeue(timeout_s=0) == expected.pop(next(iter(expected)))
            else:
                expected.pop(key := f"q/{random.randrange(60):019}", None)
                expected[key] = b"%d" % step
                await client.put(key, expected[key])
