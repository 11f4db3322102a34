"""A member with a damaged state replaces it with another member's, or refuses to run. Nodes with real files."""

import errno
import shutil
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from tests.kernel.member.plain import PlainCall
from tests.plugins.tasks.running import under_trio
from trimaran.api import errors
from trimaran.api.messages import AlarmRequest, AlarmType, PutRequest
from trimaran.disk.space import RESERVE_BYTES
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError
from trimaran.mvcc.batch import WriteBatch
from trimaran.runtime.base.system import System
from trimaran.runtime.cluster.repair_policy import HISTORY, KEPT, delay_s
from trimaran.runtime.failure import NodeError
from trimaran.runtime.storage.spool import IncomingFile
from trimaran.runtime.storage.stores import open_directory
from trimaran.state import meta
from trimaran.state.entry import Kind
from trimaran.state.version import VERSIONS
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_server.lifecycle import open_node
from trimaran_server.upkeep.corruption import CorruptionCheck
from trimaran_testing.cluster import open_cluster
from trimaran_testing.recording import KeptLog

FAST = {"heartbeat_interval_s": 0.05, "election_timeout_s": 0.5, "storage": "sqlite"}
VALUE = b"balance=100"


class Events(KeptLog):
    def named(self, name):
        return [values for event, values in self.lines if event == name]


@asynccontextmanager
async def filled(folder, members=3, **settings):
    async with open_cluster(members, folder, log=(events := Events()), **FAST | settings) as cluster:
        cluster.events = events
        await cluster.until(lambda: all(node.member.saved_version == VERSIONS[-1] for node in cluster.nodes.values()))
        await cluster.clients["m1"].put("account", VALUE)
        for client in cluster.clients.values():
            await client.get("account")
        await cluster.until(lambda: not any(len(node.member.store.pending) for node in cluster.nodes.values()))
        yield cluster


def overwrite(folder, old=VALUE, new=b"balance=900"):
    [path] = [*folder.glob("state.db"), *folder.glob("state-*.mdb")]
    data = path.read_bytes()
    assert old in data
    path.write_bytes(data.replace(old, new))


def lose_a_record(node):
    """Below the checksums of a running member."""
    batch = WriteBatch()
    batch.dropped = [(2, 0)]
    node.replica.stores.state_worker.submit(lambda: node.replica.stores.state.inner.commit(batch), lambda _: None)
    return node.replica.stores.drain()


async def value_at(cluster, name):
    return (await cluster.clients[name].get("account")).value


def follower(cluster):
    return next(name for name, node in cluster.nodes.items() if node is not cluster.leader)


DAMAGE = {
    "value": overwrite,
    "key": lambda folder: overwrite(folder, b"account", b"bccount"),
    "applied index": lambda folder: overwrite(folder, b"applied", b"applies"),
    "member list": lambda folder: overwrite(folder, b"local://", b"lokal://"),
    "header": lambda folder: overwrite(folder, b"SQLite format", b"not a header!"),
    "schema version": lambda folder: overwrite(folder, b"\0\0\0\2\0\0\0\1trms", b"\0\1\0\2\0\0\0\1trms"),
    "schema": lambda folder: overwrite(folder, b"TABLE revisions", b"TABLE revisionz"),
}


@pytest.mark.parametrize(("storage", "where"), [*(("sqlite", each) for each in DAMAGE), ("lmdb", "value")])
@under_trio
async def test_member_is_repaired_at_its_start(tmp_path, storage, where):
    async with filled(tmp_path, storage=storage) as cluster:
        before = cluster.nodes["m2"].member.id
        await cluster.stop("m2")
        DAMAGE[where](tmp_path / "m2")
        cluster.configs["m2"] = replace(
            cluster.configs["m2"], initial_cluster=""
        )  # it is ignored after the first start
        node = await cluster.start("m2")
        assert (await value_at(cluster, "m2"), node.member.id, node.metrics.repairs) == (VALUE, before, 1)
        assert list((tmp_path / "m2" / KEPT).glob("state*"))
        await cluster.stop("m2")
        assert (await cluster.start("m2")).metrics.repairs == 0


@pytest.mark.parametrize("who", ["leader", "follower"])
@pytest.mark.parametrize("setup", ["sqlite", "lmdb", "sqlite log", "encrypted", "plugin without state_files"])
@under_trio
async def test_running_member_is_repaired_when_a_read_finds_damage(tmp_path, setup, who):
    settings = {"storage": "lmdb"} if setup == "lmdb" else {"log_storage": "sqlite"} if setup == "sqlite log" else {}
    if setup == "encrypted":
        write_key_file(tmp_path / "keys", KeyFile(key := new_key(), (key,)))
        options = {"wrapper.encrypted": {"key_file": str(tmp_path / "keys")}}
        settings = {"wrappers": ("encrypted",), "plugin_options": options}
    elif setup.startswith("plugin"):
        settings = {"storage": replace(Plugins().storage("sqlite"), state_files=())}
    async with filled(tmp_path, value_cache_bytes=1, **settings) as cluster:
        name = cluster.leader.config.name if who == "leader" else follower(cluster)
        node = cluster.nodes[name]
        await lose_a_record(node)
        with pytest.raises(errors.NoLeader):
            await value_at(cluster, name)
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert await value_at(cluster, name) == VALUE
        await cluster.clients[name].put("after", b"the repair")
        assert [each.metrics.repairs for each in cluster.nodes.values()] == [
            each is node for each in cluster.nodes.values()
        ]
        assert len(cluster.events.named("leadership_handed_over")) == (who == "leader")
        await cluster.until(lambda: cluster.events.named("members_agree"))
        await cluster.stop(name)
        assert (await cluster.start(name)).metrics.repairs == 0


@pytest.mark.parametrize("when", ["at its start", "while it runs"])
@under_trio
async def test_learner_is_repaired(tmp_path, when):
    async with filled(tmp_path, strict_reconfig_check=False) as cluster:
        await cluster.clients["m1"].cluster.add(["local://m4:1"], learner=True)
        cluster.add("m4")
        await cluster.until(lambda: "m4" in cluster.nodes)
        if when == "at its start":
            await cluster.stop("m4")
            overwrite(tmp_path / "m4", b"account", b"bccount")
            await cluster.start("m4")
        else:
            cluster.nodes["m4"].replica.store_failed("state", StorageCorruptError("damaged"))
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert (cluster.nodes["m4"].member.is_learner, cluster.nodes["m4"].metrics.repairs) == (True, 1)
        assert (await cluster.clients["m4"].get("account", serializable=True)).value == VALUE


@under_trio
async def test_repaired_member_keeps_its_vote(tmp_path):
    async with filled(tmp_path) as cluster:
        node = next(each for each in cluster.nodes.values() if each is not cluster.leader and each.member.order.vote)
        status = node.member.order.status()
        node.replica.store_failed("state", StorageCorruptError("damaged"))
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        after = node.member.order.status()
        assert after.term > status.term or (after.term, after.vote) == (status.term, status.vote)


@under_trio
async def test_stopping_member_saves_nothing_after_a_failed_read(tmp_path):
    async with filled(tmp_path, 1) as cluster:
        await cluster.stop("m1")

        async def fail_and_stop():
            async with open_node(cluster.configs["m1"], log=Events()) as node:
                node.member.store.batch.put(meta.BUCKET, b"unsaved", b"")
                node.member.store.pending.on_failure(StorageError("Input/output error"))

        with pytest.raises(NodeError, match="Input/output error"):
            await fail_and_stop()
        with closing(open_directory(cluster.configs["m1"], Plugins())) as opened:
            assert opened.state.get(meta.BUCKET, b"unsaved") is None


@under_trio
async def test_repair_needs_no_quorum_and_keeps_the_only_copy_of_a_write_that_its_source_lacks(tmp_path):
    async with filled(tmp_path) as cluster:
        await cluster.stop("m3")
        await cluster.clients["m1"].put("late", b"on m1 and m2")
        await cluster.stop("m2")
        await cluster.stop("m1")
        overwrite(tmp_path / "m2")
        cluster.launch(cluster.configs["m3"])
        await cluster.start("m2")
        assert (await cluster.clients["m2"].get("late")).value == b"on m1 and m2"


@under_trio
async def test_source_whose_state_does_not_reach_the_log_is_not_used(tmp_path):
    async with filled(tmp_path, snapshot_count=5, snapshot_catchup_entries=0) as cluster:
        await cluster.stop("m3")
        while cluster.nodes["m2"].member.consensus.first_index < 40:
            await cluster.clients["m1"].put("late", b"on m1 and m2")
        await cluster.stop("m2")
        await cluster.stop("m1")
        overwrite(tmp_path / "m2", b"account", b"bccount")
        cluster.launch(cluster.configs["m3"])
        cluster.launch(cluster.configs["m2"])
        await cluster.until(
            lambda: any("only applied" in each["reason"] for each in cluster.events.named("repair_waiting"))
        )
        assert not (tmp_path / "m2" / KEPT).exists()
        await cluster.start("m1")
        await cluster.until(lambda: "m2" in cluster.nodes)
        assert (await cluster.clients["m2"].get("late")).value == b"on m1 and m2"


@pytest.mark.parametrize("was_installed", [False, True])
@under_trio
async def test_older_copy_of_the_state_is_repaired(tmp_path, was_installed):
    """A state that has just been installed must not be taken for an interrupted installation, which resets the log."""
    async with filled(tmp_path, snapshot_count=5, snapshot_catchup_entries=0) as cluster:
        await cluster.stop("m2")
        if was_installed:
            with closing(open_directory(cluster.configs["m2"], Plugins())) as opened:
                batch = WriteBatch()
                batch.put(meta.BUCKET, meta.INSTALLED_KEY, opened.state.get(meta.BUCKET, meta.APPLIED_KEY))
                opened.state.commit(batch)
        old = (tmp_path / "m2/state.db").read_bytes()
        node = await cluster.start("m2")
        while node.member.consensus.first_index < 40:
            await cluster.clients["m1"].put("account", b"spent")
        await cluster.stop("m2")
        (tmp_path / "m2/state.db").write_bytes(old)
        assert ((await cluster.start("m2")).metrics.repairs, await value_at(cluster, "m2")) == (1, b"spent")


@under_trio
async def test_snapshot_of_a_damaged_state_fails_and_starts_the_repair(tmp_path):
    async with filled(tmp_path) as cluster:
        await lose_a_record(cluster.nodes["m2"])
        with pytest.raises(errors.ApiError):
            async with cluster.clients["m2"].maintenance.snapshot() as snapshot:
                await anext(aiter(snapshot))
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert cluster.nodes["m2"].metrics.repairs == 1


@under_trio
async def test_outvoted_member_serves_nothing_until_it_is_repaired_even_after_a_restart(tmp_path):
    async with filled(tmp_path, corrupt_check_time_s=0.3) as cluster:
        node, now = cluster.nodes[name := follower(cluster)], int(System().unix_time())
        (tmp_path / name / HISTORY).write_text(f"{now}\n" * 20)  # so the repair waits
        node.member.machine.lessor.grant(7, 600, node.member.store.batch)
        await cluster.until(lambda: cluster.events.named("repair_waiting"))
        assert (node.health()[0], node.condition().is_repairing) == (False, True)
        await cluster.clients[cluster.leader.config.name].put("meanwhile", b"the cluster serves")
        await cluster.stop(name)
        (tmp_path / name / HISTORY).unlink()
        cluster.configs[name] = replace(cluster.configs[name], initial_corrupt_check=False)
        node = await cluster.start(name)
        assert (node.metrics.repairs, 7 in node.member.machine.lessor, node.condition().alarms) == (1, False, [])


@pytest.mark.parametrize("first_round", ["conclusive", "split", "failed"])
@under_trio
async def test_member_that_an_alarm_names_serves_nothing_until_a_majority_agrees(tmp_path, monkeypatch, first_round):
    """A supervisor restarts an outvoted member that has stopped. Its state is larger than its cache."""
    async with filled(tmp_path, value_cache_bytes=1, auto_repair=False) as cluster:
        member, served = cluster.nodes[name := follower(cluster)].member, []
        writing = member.store.write()
        writing.put(b"account", b"never committed", 0)
        writing.commit()
        await cluster.stop(name)
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member.id, alarm=AlarmType.CORRUPT)
        cluster.leader.member.propose(Kind.ALARM, alarm.SerializeToString(), lambda _: None)
        await cluster.until(lambda: cluster.leader.condition().alarms)

        third, events, compare = follower(cluster), Events(), CorruptionCheck.compare

        def fail_once(_check):
            monkeypatch.setattr(CorruptionCheck, "compare", compare)
            raise errors.TimeoutDueToLeaderFail

        async def serve():
            with pytest.raises(NodeError, match="different data"):  # noqa: PT012
                async with open_node(cluster.configs[name], log=events):
                    served.append(name)
                    await trio.sleep_forever()

        if first_round == "failed":
            monkeypatch.setattr(CorruptionCheck, "compare", fail_once)
        elif first_round == "split":
            await cluster.stop(third)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            if first_round == "split":
                await cluster.until(lambda: events.named("members_differ"))
                await cluster.start(third)
        assert not served


@under_trio
async def test_member_that_an_alarm_names_is_not_a_source_for_repairs(tmp_path):
    async with filled(tmp_path) as cluster:
        blamed = cluster.nodes["m1"].member
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=blamed.id, alarm=AlarmType.CORRUPT)
        blamed.propose(Kind.ALARM, alarm.SerializeToString(), lambda _: None)
        await cluster.until(lambda: cluster.nodes["m1"].condition().alarms)
        await cluster.stop("m2")
        await cluster.stop("m3")
        (tmp_path / "m3/repairing").touch()
        cluster.launch(cluster.configs["m3"])
        await cluster.until(lambda: any("CORRUPT" in each["reason"] for each in cluster.events.named("repair_waiting")))
        assert not cluster.events.named("repair_fetched")
        await cluster.start("m2")
        await cluster.until(lambda: "m3" in cluster.nodes)


@under_trio
async def test_interrupted_repair_continues_without_the_old_files(tmp_path):
    async with filled(tmp_path) as cluster:
        await cluster.stop("m2")
        (tmp_path / "m2/repairing").write_text("the state is damaged")
        (tmp_path / "m2" / KEPT).mkdir()
        (tmp_path / "m2/state.db").rename(tmp_path / "m2" / KEPT / "state.db")
        kept = contents(tmp_path / "m2" / KEPT)
        (tmp_path / "m2/state.db").write_bytes(b"half written")
        with pytest.raises(StorageCorruptError, match="--auto-repair"):
            async with open_node(replace(cluster.configs["m2"], auto_repair=False), log=Events()):
                pass
        (tmp_path / "m2/state.db").unlink()
        with pytest.raises(StorageForeignError, match="a repair was interrupted"):
            async with open_node(replace(cluster.configs["m2"], force_new_cluster=True), log=Events()):
                pass
        (tmp_path / "m2/state.db").write_bytes(b"half written")
        await cluster.start("m2")
        assert contents(tmp_path / "m2" / KEPT) == kept
        assert (await value_at(cluster, "m2"), (tmp_path / "m2/repairing").exists()) == (VALUE, False)


@pytest.mark.parametrize("is_missing", [False, True])
@under_trio
async def test_empty_marker_file_requests_a_new_repair(tmp_path, is_missing):
    async with filled(tmp_path) as cluster:
        await cluster.stop("m2")
        folder = tmp_path / "m2"
        (folder / KEPT).mkdir()
        (folder / KEPT / "earlier").touch()
        if is_missing:
            (folder / "state.db").unlink()
            with pytest.raises(StorageForeignError, match="create an empty file `repairing`"):
                async with open_node(cluster.configs["m2"], log=Events()):
                    pass
        (folder / "repairing").touch()
        await cluster.start("m2")
        assert await value_at(cluster, "m2") == VALUE
        assert ((folder / KEPT / "state.db").exists(), (folder / KEPT / "earlier").exists()) == (not is_missing, False)


@under_trio
async def test_link_in_place_of_the_damaged_files_does_not_prevent_a_repair(tmp_path):
    async with filled(tmp_path) as cluster:
        await cluster.stop("m2")
        overwrite(tmp_path / "m2")
        (tmp_path / "moved" / "earlier").mkdir(parents=True)
        (tmp_path / "m2" / KEPT).symlink_to(tmp_path / "moved")
        await cluster.start("m2")
        assert await value_at(cluster, "m2") == VALUE
        assert (tmp_path / "moved" / "earlier").exists()


@under_trio
async def test_damaged_files_are_deleted_if_the_disk_is_nearly_full(tmp_path, monkeypatch):
    async with filled(tmp_path) as cluster:
        await cluster.stop("m2")
        overwrite(tmp_path / "m2")
        monkeypatch.setattr("trimaran.runtime.cluster.repair_policy.RESERVE_BYTES", 1 << 60)
        await cluster.start("m2")
        assert (await value_at(cluster, "m2"), (tmp_path / "m2" / KEPT).exists()) == (VALUE, False)


@under_trio
async def test_repair_waits_until_the_pages_of_its_snapshot_fit(tmp_path, monkeypatch):
    monkeypatch.setattr(IncomingFile, "is_space_short", lambda _: True)
    async with filled(tmp_path) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr("trimaran_sqlite.state.SqliteState.install_bytes", lambda *_: 1 << 60)
            await lose_a_record(node := cluster.nodes[name := follower(cluster)])
            node.replica.store_failed("state", StorageCorruptError("damaged"))
            await cluster.until(lambda: str(cluster.events.named("repair_waiting")).count("not enough disk space") > 1)
            assert (tmp_path / name / "damaged/state.db").exists()
            assert not cluster.events.named("damaged_files_deleted")
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert await value_at(cluster, name) == VALUE


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """The free space of m2 besides the reserve, and its estimate for an installation."""
    disk = SimpleNamespace(spare_bytes=1 << 40, needed_bytes=1 << 60)
    monkeypatch.setattr(IncomingFile, "is_space_short", lambda _: True)
    monkeypatch.setattr(IncomingFile, "bytes_to_install", lambda *_: disk.needed_bytes)
    monkeypatch.setattr(
        System, "free_bytes", lambda _, path: RESERVE_BYTES + disk.spare_bytes if path == tmp_path / "m2" else 1 << 40
    )
    return disk


def waits_for_space(cluster, work):
    return cluster.until(lambda: f"disk space for {work}" in str(cluster.events.named("repair_waiting")))


@pytest.mark.parametrize(("restarts", "fetch_fails"), [(True, False), (False, True), (True, True)])
@under_trio
async def test_repair_that_waits_for_space_keeps_its_damaged_files(tmp_path, disk, restarts, fetch_fails):
    async with filled(tmp_path) as cluster:
        cluster.nodes["m2"].replica.store_failed("state", StorageCorruptError("damaged"))
        await waits_for_space(cluster, "the repaired state")
        kept = contents(folder := tmp_path / "m2" / KEPT)
        if restarts:
            await cluster.stop("m2")
            cluster.launch(cluster.configs["m2"])
        if fetch_fails:
            disk.spare_bytes = 0
            await waits_for_space(cluster, "a snapshot")
        disk.spare_bytes, disk.needed_bytes = 2 * sum(map(len, kept.values())), 0
        await cluster.until(lambda: "m2" in cluster.nodes and cluster.events.named("repair_finished"))
        assert not cluster.events.named("damaged_files_deleted")
        assert (await value_at(cluster, "m2"), contents(folder), set(folder.iterdir())) == (VALUE, kept, set(kept))


@pytest.mark.parametrize("deleter", ["repair", "operator"])
@under_trio
async def test_retry_after_the_damaged_files_were_deleted_sets_no_empty_store_aside(tmp_path, disk, deleter):
    """Here a deletion frees nothing, as on a file system with snapshots."""
    if deleter == "repair":
        disk.needed_bytes = disk.spare_bytes + 1
    async with filled(tmp_path) as cluster:
        cluster.nodes["m2"].replica.store_failed("state", StorageCorruptError("damaged"))
        await waits_for_space(cluster, "the repaired state")
        if deleter == "operator":
            shutil.rmtree(tmp_path / "m2" / KEPT)
        disk.needed_bytes = 0
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert (await value_at(cluster, "m2"), (tmp_path / "m2" / KEPT).exists()) == (VALUE, False)
        assert len(cluster.events.named("damaged_files_deleted")) == (deleter == "repair")


@under_trio
async def test_member_whose_disk_fails_waits_longer_before_each_snapshot(tmp_path, monkeypatch):
    def fail(_file, _data):
        raise OSError(errno.EIO, "Input/output error")

    async with filled(tmp_path) as cluster:
        with monkeypatch.context() as patch:
            patch.setattr(IncomingFile, "write", fail)
            await lose_a_record(node := cluster.nodes[follower(cluster)])
            node.replica.store_failed("state", StorageCorruptError("damaged"))
            await cluster.until(lambda: len(cluster.events.named("repair_waiting")) == 2)
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert [each["seconds"] for each in cluster.events.named("repair_waiting")] == [1, 2]
        assert sum(sum(node.metrics.backend_snapshot_s.counts) for node in cluster.nodes.values()) == 3


@under_trio
async def test_lone_member_with_a_request_for_a_repair_says_how_to_withdraw_it(tmp_path):
    async with filled(tmp_path, 1) as cluster:
        await cluster.stop("m1")
        (tmp_path / "m1/repairing").touch()
        with pytest.raises(StorageCorruptError, match="delete the file `repairing`"):
            async with open_node(cluster.configs["m1"], log=Events()):
                pass
        (tmp_path / "m1/repairing").unlink()
        await cluster.start("m1")
        assert await value_at(cluster, "m1") == VALUE


def contents(folder):
    return {path: path.read_bytes() for path in folder.glob("state*")}


@pytest.mark.parametrize(
    ("why", "advice"),
    [("alone", "trimaran snapshot restore"), ("turned off", "--auto-repair"), ("no log", "lost entries too")],
)
@under_trio
async def test_member_that_cannot_be_repaired_refuses_to_start_and_keeps_its_files(tmp_path, why, advice):
    async with filled(tmp_path, 1 if why == "alone" else 3, auto_repair=why != "turned off") as cluster:
        await cluster.stop("m1")
        overwrite(tmp_path / "m1", b"account", b"bccount")
        if why == "no log":
            shutil.rmtree(tmp_path / "m1/log")
        before = contents(tmp_path / "m1")
        with pytest.raises(StorageCorruptError, match=advice):
            async with open_node(cluster.configs["m1"], log=Events()):
                pass
        assert contents(tmp_path / "m1") == before


@under_trio
async def test_lone_member_stops_when_it_finds_damage(tmp_path):
    async with filled(tmp_path, 1, value_cache_bytes=1) as cluster:
        await cluster.stop("m1")
        overwrite(tmp_path / "m1")  # the start does not read values

        async def serve():
            async with open_node(replace(cluster.configs["m1"], corrupt_check_time_s=0.1), log=Events()):
                await trio.sleep_forever()

        with pytest.raises(NodeError, match=r"does not match its checksum.*trimaran snapshot restore"):
            await serve()


@under_trio
async def test_every_write_in_the_batch_of_a_failed_entry_gets_a_response(tmp_path):
    async with filled(tmp_path, value_cache_bytes=1) as cluster:
        node, outcomes = cluster.leader, []
        await lose_a_record(node)
        for request in (PutRequest(key=b"before"), PutRequest(key=b"account", prev_kv=True), PutRequest(key=b"after")):
            node.member.propose(Kind.PUT, request.SerializeToString(), outcomes.append)
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert [type(each.error) for each in outcomes] == [errors.TimeoutDueToLeaderFail] * 3
        assert (await cluster.clients[node.config.name].get("account")).version == 2


@under_trio
async def test_member_leaves_the_consensus_before_it_waits_for_its_log(tmp_path):
    """Under load, a follower's log is never idle."""
    async with filled(tmp_path) as cluster:
        node, orders = cluster.nodes[follower(cluster)], []
        drain = node.replica.recovery.drain
        node.replica.recovery.drain = lambda: orders.append(node.member.order.consensus) or drain()
        node.member.fail(StorageCorruptError("damaged"))
        await cluster.until(lambda: cluster.events.named("repair_finished"))
        assert orders == [None]


@under_trio
async def test_repaired_member_sends_the_snapshot_that_it_needs_for_a_quorum(tmp_path):
    async with filled(tmp_path, snapshot_count=5, snapshot_catchup_entries=0) as cluster:
        await cluster.stop("m3")
        node = cluster.nodes["m1"]
        while node.member.consensus.first_index < 40:
            await cluster.clients["m1"].put("late", b"on m1 and m2")
        await cluster.clients["m2"].get("late")
        repair = node.replica.engine.repair

        async def repair_and_lose_the_source(*arguments):
            replace_state = node.replica.engine.repairs.replace_state

            async def then_stop(*given):
                await replace_state(*given)
                await cluster.stop("m2")

            node.replica.engine.repairs.replace_state = then_stop
            await repair(*arguments)

        node.replica.engine.repair = repair_and_lose_the_source
        node.member.fail(StorageCorruptError("damaged"))
        await cluster.until(lambda: node.metrics.repairs)
        await cluster.start("m3")
        assert (await cluster.clients["m3"].get("late")).value == b"on m1 and m2"


@under_trio
async def test_watch_ends_with_an_error_after_which_go_clients_resume_it(tmp_path):
    async with filled(tmp_path) as cluster:
        node, call = cluster.nodes["m1"], PlainCall("/etcdserverpb.Watch/Watch")
        node.methods[call.path].start(call)
        node.member.fail(StorageCorruptError("damaged"))
        await cluster.until(lambda: call.status)
        assert call.status == (errors.StatusCode.UNAVAILABLE, errors.Repairing.text)


@under_trio
async def test_files_that_a_repair_replaces_do_not_count_as_lost(tmp_path):
    """A start may finish, and note its files, just after a repair has begun."""
    async with filled(tmp_path) as cluster:
        node = cluster.nodes["m1"]
        node.replica.store_failed("state", StorageCorruptError("damaged"))
        node.replica.disk.remember_files()
        await cluster.until(lambda: node.metrics.repairs)
        node.replica.disk._check_directory()  # raises StorageError for a replaced file


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
@under_trio
async def test_members_whose_reads_have_all_failed_for_a_moment_continue(tmp_path, storage):
    async with filled(tmp_path, storage=storage) as cluster:
        for node in cluster.nodes.values():
            node.replica.store_failed("state", StorageCorruptError("database disk image is malformed"))
        await cluster.until(lambda: len(cluster.events.named("repair_finished")) == 3)
        assert cluster.events.named("damage_not_confirmed")
        assert [await value_at(cluster, name) for name in cluster.nodes] == [VALUE] * 3
        assert not list(tmp_path.glob("*/repairing"))


@pytest.mark.parametrize(
    ("reason", "is_damaged", "is_kept"),
    [
        ("database disk image is malformed", False, True),
        ("database disk image is malformed", True, False),
        ("member 1 has different data from the other members at revision 2", False, False),
        ("the file `repairing` requests a repair", False, False),
    ],
)
@under_trio
async def test_start_keeps_a_marked_state_only_if_reading_it_again_can_clear_it(tmp_path, reason, is_damaged, is_kept):
    async with filled(tmp_path) as cluster:
        await cluster.stop("m2")
        (tmp_path / "m2/repairing").write_text(reason)
        if is_damaged:
            overwrite(tmp_path / "m2")
        node = await cluster.start("m2")
        assert (node.metrics.repairs, bool(cluster.events.named("repair_fetched"))) == (not is_kept, not is_kept)
        assert await value_at(cluster, "m2") == VALUE
        assert not (tmp_path / "m2/repairing").exists()


@pytest.mark.parametrize(
    ("spare_states", "was_interrupted", "keeps"), [(2, False, True), (0.5, False, False), (2, True, False)]
)
@under_trio
async def test_old_files_are_kept_only_if_a_state_of_their_size_fits(
    tmp_path, monkeypatch, spare_states, was_interrupted, keeps
):
    """Here the state is far larger than its snapshot. After an interruption, that estimate may have been too low."""
    async with filled(tmp_path) as cluster:
        await cluster.stop("m2")
        overwrite(folder := tmp_path / "m2")
        if was_interrupted:
            (folder / "repairing").write_text("damaged")
            (folder / KEPT).mkdir()
            shutil.copy(folder / "state.db", folder / KEPT)
        free = RESERVE_BYTES + int(spare_states * (folder / "state.db").stat().st_size)
        monkeypatch.setattr(System, "free_bytes", lambda _system, path: free if path == folder else 1 << 40)
        await cluster.start("m2")
        assert (await value_at(cluster, "m2"), (folder / KEPT).exists()) == (VALUE, keeps)


def test_repairs_are_limited_in_rate():
    assert [delay_s(recent) for recent in (0, 2, 3, 4, 5, 10_000)] == [0, 0, 1, 2, 4, 600]
