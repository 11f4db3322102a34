"""`Client.revert`, against an embedded node, trimaran and etcd."""

import os
from contextlib import closing

import anyio
import pytest

from tests import servers
from trimaran import Put, connect, errors, recipes
from trimaran_client import KeyValue, RevertAction, RevertPreview, SkipReason
from trimaran_client.undo import spool
from trimaran_client.undo.writer import Writer

pytestmark = pytest.mark.anyio


async def contents(client):
    return {kv.key: kv.value async for kv in client.scan("")}


async def fill(client, count, value=b"v"):
    keys = [b"k%05d" % n for n in range(count)]
    for start in range(0, count, 100):
        revision = (await client.txn(success=[Put(key, value) for key in keys[start : start + 100]])).revision
    return revision


async def mess_up(client):
    """Returns the revision before the mess."""
    for key in ("changed", "deleted", "rewritten", "same"):
        good = (await client.put(key, b"good")).revision
    await client.put("changed", b"bad")
    await client.delete("deleted")
    await client.put("rewritten", b"good")
    await client.put(b"new\xff", b"bad")
    return good


async def test_a_revert_previews_then_writes_the_differences_and_can_be_reverted(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key("n/"))
        good = await mess_up(client)
        for neighbour in ("n", "n0"):
            last = (await whole.put(end.key(neighbour), b"outside")).revision
        before = await contents(client)
        async with client.revert("", prefix=True, to_revision=good) as revert:
            assert revert.preview == RevertPreview(good, restore=1, overwrite=1, delete=1)
            assert [(step.action.value, step.key) for step in revert.steps()] == [
                ("overwrite", b"changed"),
                ("restore", b"deleted"),
                ("delete", b"new\xff"),
            ]
            assert (await client.get_prefix("")).revision == last
            result = await revert.apply()
            with pytest.raises(RuntimeError, match="only once"):
                await revert.apply()
        assert (result.written, result.skipped, result.undo_revision) == (3, 0, last)
        assert await contents(client) == dict.fromkeys([b"changed", b"deleted", b"rewritten", b"same"], b"good")
        assert len(await whole.get_prefix(end.key())) == 6
        async with client.revert("", prefix=True, to_revision=result.undo_revision) as undo:
            await undo.apply()
        assert await contents(client) == before


async def test_a_watch_sees_the_writes_of_a_revert(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        good = await mess_up(client)
        async with client.watch_prefix("") as watch, client.revert("", prefix=True, to_revision=good) as revert:
            await revert.apply()
            seen = [(event.kind.value, event.kv.key) for event in (await watch.next_batch()).events]
        assert seen == [("put", b"changed"), ("put", b"deleted"), ("delete", b"new\xff")]


async def test_deleted_only_and_a_single_key_touch_nothing_else(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        good = await mess_up(client)
        await client.put("changed too", b"bad")
        expected = await contents(client) | {b"deleted": b"good"}
        async with client.revert("", prefix=True, to_revision=good, deleted_only=True) as revert:
            await revert.apply()
        assert await contents(client) == expected
        async with client.revert("changed", to_revision=good) as revert:
            await revert.apply()
        assert await contents(client) == expected | {b"changed": b"good"}


async def test_keys_that_change_after_the_preview_are_skipped(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        for key in "abcde":
            good = (await client.put(key, b"good")).revision
        await client.delete_range("a", "d")
        for key in "defg":
            await client.put(key, b"bad")
        async with client.revert("", prefix=True, to_revision=good) as revert:
            await client.put("a", b"theirs")
            await client.put("b", b"short-lived")
            await client.delete("b")
            await client.delete("d")
            await client.put("f", b"theirs")
            await client.put("h", b"theirs")
            result = await revert.apply()
        assert dict(result.skipped_keys) == dict.fromkeys([b"a", b"b", b"d", b"f"], SkipReason.CHANGED)
        assert (result.written, result.skipped) == (3, 4)
        assert await contents(client) == {
            b"a": b"theirs",
            b"c": b"good",
            b"e": b"good",
            b"f": b"theirs",
            b"h": b"theirs",
        }


async def test_a_concurrent_writer_loses_no_write(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        good = await fill(client, 1500)
        await client.delete_prefix("")
        theirs = [b"k%05d" % n for n in range(1499, 0, -37)]

        async def write():
            for key in theirs:
                await client.put(key, b"theirs")

        async with client.revert("", prefix=True, to_revision=good) as revert:
            await client.put(theirs[0], b"theirs")
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(write)
                result = await revert.apply()
        assert result.written + result.skipped == 1500 > result.written
        assert await contents(client) == {b"k%05d" % n: b"v" for n in range(1500)} | dict.fromkeys(theirs, b"theirs")


async def test_a_cancelled_revert_is_finished_by_another(end, monkeypatch):
    monkeypatch.setattr(spool, "MEMORY_BYTES", 1000)
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        good = await fill(client, 2500)
        expected = await contents(client)
        await client.delete_prefix("")
        async with client.revert("", prefix=True, to_revision=good) as first:
            with anyio.CancelScope() as scope:
                await first.apply(lambda result: result.written > 1000 and scope.cancel())
        assert 1000 < first.result.written < 2500
        compared = []
        async with client.revert("", prefix=True, to_revision=good, on_progress=compared.append) as second:
            assert 0 < second.preview.restore <= 2500 - first.result.written
            await second.apply()
        assert compared == [1000, 2000, 2500]
        assert await contents(client) == expected


@pytest.mark.parametrize("from_source", [False, True])
async def test_finishing_keeps_the_writes_made_after_each_interruption(end, from_source):
    def interrupt(result):
        if result.written:
            raise InterruptedError

    async with end.connect() as whole:
        client = whole.namespace(end.key())
        good = await fill(client, 400)
        target = {"source": list(await client.get_prefix(""))} if from_source else {"to_revision": good}
        expected, seen = await contents(client), 0
        await client.delete_prefix("")
        for n in range(2):
            async with client.revert("", prefix=True, seen_revision=seen, **target) as revert:
                seen = revert.seen_revision
                with pytest.raises(InterruptedError):
                    await revert.apply(interrupt)
            for key in (b"k0000%d" % n, b"k0039%d" % n, b"k0038%d" % n, b"new%d" % n):
                await client.put(key, b"theirs")
                expected[key] = b"theirs"
            for key in (b"k0001%d" % n, b"k0038%d" % n):
                await client.delete(key)
                del expected[key]
        async with client.revert("", prefix=True, seen_revision=seen, **target) as revert:
            result = await revert.apply()
        assert (revert.preview.changed, result.skipped, result.written) == (10, 10, 140)
        assert await contents(client) == expected


async def test_finishing_restores_no_key_whose_history_is_compacted(own_end):
    async with own_end.open() as client:
        seen = (await client.put("a", b"bad")).revision
        await client.put("b", b"good")
        await client.delete("b")
        await client.compact((await client.put("c", b"good")).revision, physical=True)
        source = [KeyValue(key, b"good") for key in (b"a", b"b", b"c")]
        async with client.revert("", prefix=True, source=source, seen_revision=seen) as revert:
            assert (await revert.apply()).skipped_keys == ((b"b", SkipReason.HISTORY_COMPACTED),)
        assert await contents(client) == {b"a": b"good", b"c": b"good"}


async def test_a_key_created_and_deleted_during_the_writes_stays_deleted(end, monkeypatch):
    write_batch, rounds = Writer._write_batch, [[b"k00001", b"k00200"], [], [b"k00299"]]

    async def interfere(self, batch):
        for key in rounds.pop(0):
            await client.put(key, b"short-lived")
            await client.delete(key)
        await write_batch(self, batch)

    monkeypatch.setattr(Writer, "_write_batch", interfere)
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        good = await fill(client, 300)
        await client.delete_prefix("")
        async with client.revert("", prefix=True, to_revision=good) as revert:
            result = await revert.apply()
        assert (result.written, result.skipped) == (297, 3)
        assert await contents(client) == {b"k%05d" % n: b"v" for n in range(300) if n not in (1, 200, 299)}


@pytest.mark.parametrize("without_lease", [False, True])
async def test_live_leases_are_attached_again_and_ended_ones_reported(end, without_lease):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        live, ended, ending, renewed = [(await client.lease_grant(600)).id for _ in range(4)]
        for key, lease in {"live": live, "ended": ended, "ending": ending, "back": ended, "plain": 0}.items():
            good = (await client.put(key, b"v", lease=lease)).revision
        await client.delete_prefix("")
        await client.lease_revoke(ended)
        await client.put("back", b"v", lease=renewed)
        async with client.revert("", prefix=True, to_revision=good, without_lease=without_lease) as revert:
            assert revert.preview == RevertPreview(good, restore=3 + without_lease, lease_ended=1)
            await client.lease_revoke(ending)
            result = await revert.apply()
        assert result.skipped_keys == (() if without_lease else ((b"ending", SkipReason.LEASE_ENDED),))
        permanent = {b"ended": 0, b"ending": 0} if without_lease else {}
        leases = {kv.key: kv.lease for kv in await client.get_prefix("")}
        assert leases == {b"live": live, b"back": renewed, b"plain": 0, **permanent}


@pytest.mark.parametrize("without_lease", [False, True])
async def test_keys_of_locks_and_claims_are_neither_deleted_nor_restored(end, without_lease):
    async with end.connect() as whole, whole.namespace(end.key()).session() as session:
        client, shared = session.client, recipes.RWMutex(session, "shared")
        await client.work_queue("jobs").enqueue(b"")
        async with session.lock("released"), session.semaphore("returned", 1):
            good = (await client.put("registration", b"good", lease=session.lease_id)).revision
        await client.put("registration", b"bad", lease=session.lease_id)
        await client.put("expiring", b"", ttl_s=600)
        async with (
            session.lock("lock"),
            session.semaphore("permit", 1),
            session.election("leader").campaign(b"me"),
            shared.read(),
            client.work_queue("jobs").take() as job,
            client.revert("", prefix=True, to_revision=good, without_lease=without_lease) as revert,
        ):
            assert revert.preview == RevertPreview(
                good, overwrite=1, delete=2, locks=7
            )  # one deletes the job's counter
            assert not (await revert.apply()).skipped
            assert await client.txn(compare=[job.held])
        assert await contents(client) == {b"registration": b"good"}


async def test_ended_leases_are_found_among_many(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        leases = [(await client.lease_grant(600)).id for _ in range(120)]
        good = (await client.txn(success=[Put(b"%03d" % n, b"", each) for n, each in enumerate(leases)])).revision
        await client.delete_prefix("")
        for lease in (leases[3], leases[115]):
            await client.lease_revoke(lease)
        async with client.revert("", prefix=True, to_revision=good) as revert:
            assert [step.key for step in revert.steps() if step.action is RevertAction.SKIP] == [b"003", b"115"]


async def test_the_leases_of_a_source_mean_nothing_here(end):
    async with end.connect() as whole:
        client = whole.namespace(end.key())
        lease = (await client.lease_grant(600)).id
        await client.put("p/extra", b"v")
        source = [KeyValue(b"p/a", b"1", mod_revision=10**9), KeyValue(b"p/b", b"2", lease=lease)]
        async with client.revert("p/", prefix=True, source=source) as revert:
            assert revert.preview == RevertPreview(restore=1, delete=1, lease_ended=1)
            await revert.apply()
        assert await contents(client) == {b"p/a": b"1"}
        for invalid in (source[::-1], [KeyValue(b"q")]):
            with pytest.raises(ValueError, match="out of order, or not among"):
                await client.revert("p/", prefix=True, source=invalid).__aenter__()


async def test_invalid_arguments_are_reported(end):
    async with end.connect() as client:
        for arguments in ({}, {"to": "1m", "to_revision": 1}, {"to_revision": -1}):
            with pytest.raises(ValueError, match="exactly one"):
                client.revert("k", **arguments)
        with pytest.raises(errors.EmptyKey):
            client.revert("", to_revision=1)
        with pytest.raises(errors.FutureRev):
            await client.revert(end.key(), to_revision=10**12).__aenter__()


async def test_a_compaction_after_the_preview_does_not_stop_it(own_end):
    async with own_end.open() as client:
        good = await fill(client, 300)
        await client.delete_prefix("")
        async with client.revert("k", prefix=True, to_revision=good) as revert:
            await client.put("k00007", b"theirs")
            await client.put("other", b"")
            oldest = (await client.put("other", b"")).revision
            await client.compact(oldest, physical=True)
            result = await revert.apply()
        assert (result.written, result.skipped_keys) == (299, ((b"k00007", SkipReason.CHANGED),))
        with pytest.raises(errors.HistoryCompacted) as caught:
            await client.revert("k", prefix=True, to_revision=good).__aenter__()
        assert caught.value.oldest_revision == oldest
        assert (caught.value.oldest_time is None) == own_end.is_etcd


@pytest.mark.parametrize("server", [servers.ETCD, "trimaran"])
async def test_transactions_shrink_to_the_limits_of_the_server(server, tmp_path):
    flags = ("--max-txn-ops", "10", "--max-request-bytes", "20000")
    with servers.running(getattr(servers, server)(tmp_path, *flags)) as started:
        async with connect(started.url) as client:
            wanted = {b"k%03d" % n: bytes(15_000 if n > 50 else 1) for n in range(120)}
            source = [*map(KeyValue, wanted, wanted.values()), KeyValue(b"l", bytes(3 << 20)), KeyValue(b"m")]
            async with client.revert("", prefix=True, source=source) as revert:
                result = await revert.apply()
            assert result.skipped_keys == ((b"l", SkipReason.TOO_LARGE),)
            assert await contents(client) == wanted | {b"m": b""}


@pytest.mark.posix
def test_the_temporary_file_has_no_plaintext(monkeypatch):
    monkeypatch.setattr(spool, "MEMORY_BYTES", 1)
    pages = [[b"secret" * 100]] * 2
    with closing(spool.Spool()) as kept:
        for page in pages:
            kept.append(page)
        assert list(kept.pages()) == pages
        stored = os.pread(kept._file.fileno(), 10_000, 0)
    assert len(stored) > 1200
    assert b"secret" not in stored
    assert stored[: len(stored) // 2] != stored[len(stored) // 2 :]
