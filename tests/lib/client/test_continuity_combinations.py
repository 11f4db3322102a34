"""The detection of a replaced store with a learner, PostgreSQL, encryption, an alarm and a fork."""

import multiprocessing
import shutil

import pytest
import trio

import trimaran
from tests import servers
from tests.lib.client.ends import SOON_S
from tests.plugins.order.server import one_postgres
from tests.plugins.storage.encrypted.keys import SECRET, add_key, cli, files_in, flags
from tests.plugins.tasks.running import under_trio
from trimaran import errors, recipes
from trimaran.api import messages as pb
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran.client import TEXT
from trimaran_client.remote.watches import Watches
from trimaran_testing.cluster import open_cluster

pytestmark = pytest.mark.long


def save(member, *options):
    cli("snapshot", "save", member.directory / "backup.db", "--endpoints", member.url, *options)


def restore(member, *options):
    data = member.directory / "data"
    shutil.rmtree(data)
    cli("snapshot", "restore", member.directory / "backup.db", "--data-dir", data, *options)
    member.start()


async def check_noticed(client, put_back):
    """`put_back` restores a snapshot in which `k` is SECRET."""
    await client.put("k", b"lost")
    async with (
        client.watch("k") as watch,
        client.typed(TEXT).live("k") as live,
        recipes.Cache(client, "k") as cache,
    ):
        changes = cache.changes()
        assert await anext(live) == "lost"
        await trio.to_thread.run_sync(put_back)
        with trio.fail_after(2 * SOON_S):
            with pytest.raises(errors.StoreReplaced):
                await anext(watch)
            assert (await anext(live)).encode() == (await anext(changes)).kv.value == SECRET
    assert client.backend.generation == 1


@under_trio
async def test_watch_continues_on_a_learner_that_lags(tmp_path, monkeypatch):
    check_revision, found_behind = Watches._check_revision, trio.Event()

    async def observed(*args):
        found_behind.set()
        await check_revision(*args)

    monkeypatch.setattr(Watches, "_check_revision", observed)
    # The learner must keep its leader while it is cut off, or it would refuse the watch.
    settings = {"election_timeout_s": 50, "listen_client_urls": ("http://127.0.0.1:0",)}
    async with open_cluster(1, tmp_path, **settings) as cluster:
        voter = cluster.clients["m1"]
        await voter.cluster.add(["local://m2:1"], learner=True)
        cluster.add("m2", learner_policy=LearnerPolicy(LearnerMode.READ_ONLY))
        await cluster.until(lambda: "m2" in cluster.nodes)
        async with trimaran.connect(voter.client_urls, timeout_s=SOON_S) as client, client.watch("k") as watch:
            cluster.net.isolate("m2", ["m1"])
            assert (await client.put("k", b"")).revision == (await anext(watch)).revision
            client.set_endpoints(cluster.clients["m2"].client_urls)
            await cluster.until(found_behind.is_set)
            assert await client.get("k", serializable=True) is None
            cluster.net.heal()
            assert (await voter.put("k", b"")).revision == (await anext(watch)).revision
            assert client.backend.generation == 0


@under_trio
async def test_restore_into_postgresql_is_noticed(tmp_path):
    def put_back():
        member.stop()
        postgres.sql("DROP SCHEMA app CASCADE")
        cli("snapshot", "restore", tmp_path / "backup.db", *order)
        member.start()

    with one_postgres() as postgres:
        order = "--order", "postgresql", "--order-option", f"dsn={postgres.dsn()}", "--order-option", "schema=app"
        with servers.running(servers.trimaran(tmp_path, *order)) as member:
            async with trimaran.connect(member.url, timeout_s=SOON_S) as client:
                await client.put("k", SECRET)
                await trio.to_thread.run_sync(save, member)
                await check_noticed(client, put_back)


@under_trio
async def test_restore_of_an_encrypted_store_is_noticed(tmp_path):
    def put_back():
        member.kill()
        restore(member, *flags(key_file), "--encryption-key-file", key_file)

    add_key(key_file := tmp_path / "data.key")
    with servers.running(servers.trimaran(tmp_path, *flags(key_file))) as member:
        async with trimaran.connect(member.url, timeout_s=SOON_S) as client:
            await client.put("k", SECRET)
            await trio.to_thread.run_sync(save, member, "--encryption-key-file", key_file)
            await check_noticed(client, put_back)
    assert not any(SECRET in data for data in files_in(tmp_path).values())


@under_trio
async def test_nospace_alarm_ends_no_watch_and_lets_a_lock_be_released(tmp_path):
    with servers.running(servers.trimaran(tmp_path)) as member:
        async with (
            trimaran.connect(member.url, timeout_s=SOON_S) as client,
            client.session(ttl_s=600) as session,  # outlives the lock, so only the release can delete the key
            client.watch_prefix("lock/") as watch,
        ):
            async with session.lock("lock") as lock:
                taken = await anext(watch)
                member_id = (await client.maintenance.status()).member_id
                alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm="NOSPACE")
                await client.backend.call("/etcdserverpb.Maintenance/Alarm", alarm.SerializeToString())
                with pytest.raises(errors.NoSpace):
                    await client.put("k", b"")
                assert await client.get(key := lock.key)
            assert await client.get(key) is None
            assert (await anext(watch)).revision == taken.revision + 1
            assert client.backend.generation == 0


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_watch_of_a_forked_child_notices_a_restore(tmp_path):
    def follow():
        with client.watch("k") as watch:
            watching.set()
            with pytest.raises(errors.StoreReplaced):
                watch.next(3 * SOON_S)
        assert client.get("k").value == b"saved"

    context = multiprocessing.get_context("fork")
    watching, child = context.Event(), context.Process(target=follow)
    with (
        servers.running(servers.trimaran(tmp_path)) as member,
        trimaran.connect_blocking(member.url, timeout_s=SOON_S) as client,
    ):
        client.put("k", b"saved")
        save(member)
        client.put("k", b"lost")
        child.start()
        try:
            assert watching.wait(SOON_S)
            member.kill()
            restore(member)
            child.join(2 * SOON_S)
            assert child.exitcode == 0
        finally:
            child.kill()
            child.join()
            child.close()
