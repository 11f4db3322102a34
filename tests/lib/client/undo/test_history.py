"""`Client.history`, and times, against an embedded node, trimaran and etcd."""

import pickle
import time
from datetime import UTC, datetime, timedelta

import anyio
import pytest

from trimaran import Put, errors, open_node
from trimaran.hooks.policy import allow, deny

pytestmark = pytest.mark.anyio


async def listed(client, key, **options):
    async with client.history(key, **options) as history:
        return [
            (change.revision, [(event.kind.value, event.kv.key) for event in change.events]) async for change in history
        ]


async def next_second():
    """Waits until a new second has begun, and returns it."""
    second = int(time.time()) + 1
    while (left_s := second - time.time()) > 0:
        await anyio.sleep(left_s)
    return datetime.fromtimestamp(second, UTC)


async def test_history_has_each_revision_of_its_keys_and_ends(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        first = (await client.put("p/a", b"1")).revision
        await client.put("p/b", b"1")
        await client.delete_prefix("p/")
        await client.put("other", b"1")
        deletes = [("delete", b"p/a"), ("delete", b"p/b")]
        everything = [(first, [("put", b"p/a")]), (first + 1, [("put", b"p/b")]), (first + 2, deletes)]
        assert await listed(client, "p/", prefix=True) == everything
        assert await listed(client, "p/", prefix=True, start_revision=first + 1) == everything[1:]
        assert await listed(client, "p/a") == [everything[0], (first + 2, deletes[:1])]
        assert await listed(client, "p/") == []
        assert await listed(client, "p/a", start_revision=first + 100) == []


async def test_history_ends_at_the_revision_at_which_it_began(end):
    async with end.connect() as client:
        first = (await client.put(end.key(), b"1")).revision
        await client.put(end.key("other"), b"1")
        async with client.history(end.key()) as history:
            await client.put(end.key(), b"2")
            assert [change.revision async for change in history] == [first]


@pytest.mark.long
async def test_a_history_of_several_batches_is_complete(end):
    """etcd sends 1,000 revisions at a time, and 3.4 responds to a progress request before any of them."""
    async with end.connect() as client:
        revisions = [(await client.put(end.key(), bytes(1200))).revision for _ in range(2000)]
        await client.put(end.key("other"), b"")
        for skipped in (0, 500):
            found = await listed(client, end.key(), start_revision=revisions[skipped])
            assert [revision for revision, _ in found] == revisions[skipped:]


async def test_history_begins_at_the_compaction(own_end):
    async with own_end.open() as client:
        assert await listed(client, "", prefix=True) == []
        revisions = [(await client.put("k", b"")).revision for _ in range(4)]
        await client.compact(revisions[2], physical=True)
        assert [revision for revision, _ in await listed(client, "k")] == revisions[2:]
        with pytest.raises(errors.HistoryCompacted) as caught:
            await listed(client, "k", start_revision=revisions[1])
        copy = pickle.loads(pickle.dumps(caught.value))
        assert (copy.oldest_revision, copy.text) == (revisions[2], caught.value.text)


async def test_times_map_to_revisions_and_back(own_end):
    async with own_end.open() as client:
        good = (await client.txn(success=[Put("p/a", b"good"), Put("p/b", b"good")])).revision
        between = await next_second()
        mistake = (await client.delete_prefix("p/")).revision
        async with client.history("p/", prefix=True) as history:
            times = [change.time async for change in history]
        if own_end.is_etcd:
            assert times == [None, None]
            for call in (client.revision_at("1s"), client.time_of(good), client.get("p/a", at=between)):
                with pytest.raises(errors.TimesUnavailable, match="does not record the times"):
                    await call
            return
        assert times[0] < between <= times[1] == await client.time_of(mistake)
        assert await client.revision_at(times[1]) == await client.revision_at(between.isoformat()) == good
        assert await client.revision_at(timedelta(hours=1)) == await client.revision_at("1970-01-01T00:00Z") == 1
        assert (await client.get("p/a", at=between)).value == b"good"
        assert len(await client.get_prefix("p/", at=between)) == len(await client.get_range("p", "q", at=between)) == 2
        assert [revision for revision, _ in await listed(client, "p/a", since=between)] == [mistake]
        async with client.revert("p/", prefix=True, to=times[1]) as revert:
            assert (revert.preview.revision, revert.preview.restore) == (good, 2)

        with pytest.raises(errors.FutureRev, match="is in the future"):
            await client.revision_at(between + timedelta(hours=1))
        with pytest.raises(errors.FutureRev):
            await client.time_of(mistake + 1)
        with pytest.raises(ValueError, match="not both"):
            await client.get("p/a", at=between, revision=good)
        with pytest.raises(TypeError, match="not int"):
            await client.revision_at(good)

        await client.compact(mistake)
        for call in (client.revision_at(between), client.time_of(good)):
            with pytest.raises(errors.HistoryCompacted, match="the oldest available time is") as caught:
                await call
        assert await client.revision_at(caught.value.oldest_time) == mistake


@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_revisions_still_work_if_an_authorizer_allows_nothing_but_keys(tmp_path):
    def only_keys(_principal, action):
        return deny("no calls") if action.rpc.endswith("/Times") else allow()

    async with open_node(data_dir=tmp_path, storage="memory", authorization=[only_keys]) as client:
        revision = (await client.put("k", b"")).revision
        assert await listed(client, "k") == [(revision, [("put", b"k")])]
        with pytest.raises(errors.PermissionDenied):
            await client.revision_at("1m")
