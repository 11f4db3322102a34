"""Optional work never fills a member's disk, and a member stops when its files are gone."""

import os
import shutil
from functools import partial
from pathlib import Path

import pytest
import trio

import trimaran
from tests.system.durability.nodes import QUIET, Waiting, call, put, settings
from trimaran.api import messages as pb
from trimaran.disk import space
from trimaran.disk.space import RESERVE_BYTES, NoSpaceError
from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.storage import StorageOptions
from trimaran.hooks.wrapper import Wrapper, WrapperPlugin
from trimaran.mvcc.batch import WriteBatch
from trimaran.runtime.base.system import SYSTEM, System
from trimaran.runtime.failure import NodeError
from trimaran.runtime.storage.spool import IncomingFile, Spool
from trimaran.runtime.storage.stores import open_stores
from trimaran.runtime.storage.wrappers import Wrappers
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_server.lifecycle import open_node
from trimaran_testing.cluster import open_cluster
from trimaran_testing.recording import KeptLog

SNAPSHOT, DEFRAGMENT = "/etcdserverpb.Maintenance/Snapshot", "/etcdserverpb.Maintenance/Defragment"
MIB = 1024 * 1024


def size_if_open(file):
    """A worker thread may close the file at any point, and its descriptor may then be reused."""
    try:
        size = os.fstat(file.fileno()).st_size
    except (ValueError, OSError):
        if not file.closed:
            raise
        return 0
    return 0 if file.closed else size


class SmallDisk(System, Wrapper):
    """As a wrapper it sees the temporary files, and as the system it subtracts them from `room` for one directory."""

    def __init__(self, room=1 << 40, only=None):
        super().__init__()
        self.room, self.only, self.files = room, only, []
        self.plugin = WrapperPlugin("small", "", lambda _: self)
        SYSTEM.set(self)

    def wrap_temporary_file(self, file):
        self.files.append(file)
        return file

    @property
    def used(self):
        return sum(map(size_if_open, self.files))

    def free_bytes(self, path):
        return self.room - self.used if self.only in (None, Path(path).name) else 1 << 40


async def fill(node, mib):
    for n in range(mib):
        assert await put(node, b"k%d" % n, bytes(MIB))
    node.replica.flush_state()
    await until(lambda: not node.member.unsaved and node.member.batches_saved == node.member.save_mark)


async def until(condition):
    with trio.fail_after(60):
        while not condition():
            await trio.sleep(0.01)


def test_backup_is_refused_without_space_and_works_once_there_is_some(tmp_path):
    async def main():
        disk = SmallDisk(RESERVE_BYTES + 3 * MIB)
        async with open_node(settings(tmp_path, wrappers=[disk.plugin]), log=QUIET) as node:
            await fill(node, 5)
            assert (
                "not enough disk space for a snapshot" in (await call(node, SNAPSHOT, pb.SnapshotRequest())).status[1]
            )
            assert not disk.files
            assert await put(node, b"k")
            disk.room += 10 * MIB
            assert (await call(node, SNAPSHOT, pb.SnapshotRequest())).status == (0, "")

    trio.run(main)


def test_backup_ends_when_the_space_shrinks_while_it_is_written(tmp_path):
    async def main():
        disk = SmallDisk()
        disk.free_bytes = lambda _path: 0 if disk.files else 1 << 40
        async with open_node(settings(tmp_path, wrappers=[disk.plugin]), log=QUIET) as node:
            await fill(node, 8)
            assert "not enough disk space" in (await call(node, SNAPSHOT, pb.SnapshotRequest())).status[1]
            assert [file.closed for file in disk.files] == [True]

    trio.run(main)


def test_backup_of_a_slow_client_gives_its_space_back_to_the_stores(tmp_path):
    async def main():
        disk = SmallDisk()
        async with open_node(settings(tmp_path, wrappers=[disk.plugin]), log=QUIET) as node:
            await fill(node, 2)
            backup = Waiting(SNAPSHOT)
            backup.room = 1
            node.methods[SNAPSHOT].start(backup, b"")
            await until(lambda: backup.sent)
            disk.room = disk.used + MIB
            await until(lambda: not disk.used)
            backup.drain()
            await backup.over.wait()
            assert "not enough disk space" in backup.status[1]

    trio.run(main)


@pytest.mark.parametrize(
    ("full", "free_mib", "event"),
    [("m1", 1, "snapshot_failed"), ("m2", 1, "snapshot_refused"), ("m2", 4, "snapshot_refused")],
    ids=["to send it", "to receive it", "to install it"],
)
def test_snapshot_for_a_member_waits_for_space(full, free_mib, event, tmp_path):
    async def main():
        disk, log = SmallDisk(RESERVE_BYTES + free_mib * MIB, only=full), KeptLog()
        quick = {"heartbeat_interval_s": 0.05, "election_timeout_s": 0.5}
        async with open_cluster(1, tmp_path, log=log, storage="sqlite", wrappers=[disk.plugin], **quick) as cluster:
            await fill(cluster.leader, 3)
            request = pb.MemberAddRequest(peerURLs=["local://m2:1"], isLearner=True)
            await call(cluster.leader, "/etcdserverpb.Cluster/MemberAdd", request)
            cluster.add("m2")
            await until(lambda: any(name == event and "not enough disk space" in str(said) for name, said in log.lines))
            assert await put(cluster.leader, b"k")
            disk.room += 20 * MIB
            await until(lambda: "m2" in cluster.nodes and not disk.used)

    trio.run(main)


@pytest.mark.parametrize(("storage", "is_encrypted"), [("sqlite", False), ("sqlite", True), ("lmdb", False)])
def test_snapshot_is_refused_if_its_bytes_fit_but_its_pages_do_not(storage, is_encrypted, tmp_path):
    async def main():
        disk, log = SmallDisk(RESERVE_BYTES + (5 if storage == "sqlite" else 3) * MIB, only="m2"), KeptLog()
        chosen = {"heartbeat_interval_s": 0.05, "election_timeout_s": 0.5, "wrappers": [disk.plugin]}
        if is_encrypted:
            write_key_file(tmp_path / "data.key", KeyFile(key := new_key(), (key,)))
            chosen["wrappers"].insert(0, "encrypted")
            chosen["plugin_options"] = {"wrapper.encrypted": {"key_file": str(tmp_path / "data.key")}}
        async with open_cluster(1, tmp_path, log=log, storage=storage, **chosen) as cluster:
            for n in range(270):
                assert await put(cluster.leader, b"k%d" % n, bytes(8200))
            request = pb.MemberAddRequest(peerURLs=["local://m2:1"], isLearner=True)
            await call(cluster.leader, "/etcdserverpb.Cluster/MemberAdd", request)
            cluster.add("m2")
            await until(lambda: any(name == "snapshot_refused" for name, _ in log.lines))
            disk.room += 10 * MIB
            await until(lambda: "m2" in cluster.nodes and not disk.used)

    trio.run(main)


def test_received_snapshot_frees_its_space_while_it_is_read(tmp_path):
    async def main():
        disk, part = SmallDisk(), os.urandom(MIB // 4)
        spool = Spool(tmp_path, Wrappers([(disk.plugin, disk)]), disk)
        file = IncomingFile(spool)
        for _ in range(80):
            file.write(part)
        file.rewind()
        for left in reversed(range(80)):
            assert file.read(1) + file.read(len(part) - 1) == part
            assert disk.used <= left * len(part) + 2 * MIB
        assert (file.read(1), disk.used) == (b"", 0)

    trio.run(main)


@pytest.mark.parametrize("case", ["lmdb", "sqlite with a snapshot", "sqlite of an older release"])
def test_defragmentation_that_copies_the_store_needs_space_for_the_copy(case, tmp_path, monkeypatch):
    plugin = Plugins().storage(case.split()[0])
    state = plugin.open_state(StorageOptions(tmp_path, make_options(plugin, {})))
    batch = WriteBatch()
    batch.put("bucket", b"k", bytes(4 * MIB))
    state.commit(batch)
    snapshot = state.snapshot() if case == "sqlite with a snapshot" else None
    if case == "sqlite of an older release":
        monkeypatch.setattr("trimaran_sqlite.space._is_shrinkable", lambda _writer: False)
    with monkeypatch.context() as patch:
        patch.setattr(space, "free_bytes", lambda _path: 5 * MIB)
        with pytest.raises(NoSpaceError, match="not enough disk space for a defragmentation"):
            state.defragment()
    if snapshot is not None:
        snapshot.close()
    state.defragment()
    assert state.get("bucket", b"k") == bytes(4 * MIB)
    state.close()


def remove(path):
    for each in path.parent.glob(path.name):
        shutil.rmtree(each) if each.is_dir() else each.unlink()


def replace_by_copy(path):
    aside = path.rename(path.with_name("aside"))
    (shutil.copytree if aside.is_dir() else shutil.copy)(aside, path)


LOSSES = {
    "the directory": ({}, lambda folder: remove(folder / "data")),
    "its content": ({}, lambda folder: remove(folder / "data" / "*")),
    "moved": ({}, lambda folder: (folder / "data").rename(folder / "aside")),
    "the log": ({}, lambda folder: remove(folder / "data" / "log")),
    "the segments": ({}, lambda folder: remove(folder / "data" / "log" / "*.seg")),
    "the log, for a copy": ({}, lambda folder: replace_by_copy(folder / "data" / "log")),
    "the state, for a copy": ({}, lambda folder: replace_by_copy(folder / "data" / "state.db-wal")),
    "the state": ({}, lambda folder: remove(folder / "data" / "state.db")),
    "the state's WAL": ({}, lambda folder: remove(folder / "data" / "state.db-wal")),
    "an LMDB state": ({"storage": "lmdb"}, lambda folder: remove(folder / "data" / "state-*")),
    "the log's own directory": ({"wal_dir": "wal"}, lambda folder: remove(folder / "wal")),
}


@pytest.mark.parametrize("lost", LOSSES)
def test_member_stops_when_its_files_are_gone(lost, tmp_path):
    changed, lose = LOSSES[lost]
    changed = {name: tmp_path / value if name == "wal_dir" else value for name, value in changed.items()}

    async def main():
        async with open_node(settings(tmp_path / "data", **changed), log=QUIET) as node:
            assert await put(node, b"k")
            lose(tmp_path)
            await trio.sleep(60)

    with pytest.raises(NodeError, match=r"was deleted|No such file"):
        trio.run(main)


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_embedded_node_keeps_running_when_its_program_changes_directory(storage, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with trimaran.open_node_blocking(data_dir="data", storage=storage) as node:
        monkeypatch.chdir("/")
        for _ in range(20):  # more than a segment of the log
            node.put("k", bytes(MIB))


def test_member_in_memory_needs_no_temporary_directory(tmp_path, monkeypatch):
    async def main():
        async with open_node(settings(tmp_path, storage="memory"), log=QUIET) as node:
            assert await put(node, b"k")

    monkeypatch.setattr("trimaran.disk.scratch.gettempdir", partial(os.stat, tmp_path / "missing"))
    trio.run(main)


def test_closing_the_stores_closes_abandoned_temporary_files(tmp_path):
    """A node that stops drops the snapshots that are between a worker thread and the loop."""

    async def main():
        stores = open_stores(settings(tmp_path), Plugins())
        abandoned = stores.wrappers.temporary_file(tmp_path)
        await stores.close()
        assert abandoned.closed

    trio.run(main)
