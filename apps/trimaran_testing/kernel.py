"""Tests of the kernel on a given storage backend: keys, transactions, history, watches, leases and crash recovery.

There are two ways to run them. In a plugin's own tests, subclass this alongside the storage contract:

    class TestKernel(KernelContract):
        storage = trimaran_storage()

Installed plugins can be tested without a test file (trimaran_testing.backends has the options):

    pytest -p trimaran_testing.backends --trimaran-storage my_store --pyargs trimaran_testing.test_kernel

The node runs in the test's process, without a socket. If a test fails here but the storage contract passes, either the
contract is incomplete or the kernel has a bug: please report it.
"""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import fields
from functools import partial
from pathlib import Path
from typing import Any, ClassVar
from unittest import SkipTest

import trio

from trimaran.api import errors
from trimaran.disk.listing import matching
from trimaran.failures import StartupError, failures_of
from trimaran.file_status import is_file
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StoragePlugin
from trimaran.mvcc.batch import WriteBatch
from trimaran.node import NodeConfig, open_directory
from trimaran_client.client import Client
from trimaran_client.data.requests import Delete, Get, Key, Put
from trimaran_client.data.values import EventKind, KeyValue
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.recipes.snapshot import save_snapshot
from trimaran_host.embedded.trio_node import EmbeddedNode, open_node
from trimaran_settings.keywords import resolve
from trimaran_testing.cluster import LocalCluster, QuietLog, launch_cluster, open_cluster
from trimaran_testing.promises import equal, fail
from trimaran_testing.recording import KeptLog
from trimaran_testing.spawned import spawned
from trimaran_tools.check import check_data_dir
from trimaran_tools.restore import run_restore
from trimaran_tools.snapshot_file import RestoreError

#: A test that takes longer than this has hung.
_DEADLINE_S = 60.0
_KEYS = 200
#: The number of writes after which a node is killed, and the number of kills.
_KILLED_AFTER = 40
_KILLS = 3
_DAMAGED_BYTES = 32


class KernelContract:
    """Subclass it with `storage` or `settings`. Each test has its own node."""

    storage: ClassVar[str | StoragePlugin] = "sqlite"
    #: The backend for the log; "" selects the default for `storage`.
    log_storage: ClassVar[str | StoragePlugin] = ""
    plugin_options: ClassVar[Mapping[str, Mapping[str, Any]]] = {}

    def settings(self, folder: Path) -> dict[str, Any]:
        """Settings for a node with its data in `folder`. The same folder always gives the same member.

        Override it for a backend on a server that ignores the directory's ID: each folder needs its own namespace there.
        """
        return {
            "data_dir": folder,
            "storage": self.storage,
            "log_storage": self.log_storage,
            "plugin_options": self.plugin_options,
        }

    def _run(self, folder: Path, test: Callable[[EmbeddedNode], Awaitable[None]]) -> None:
        async def bounded() -> None:
            with trio.fail_after(_DEADLINE_S):
                async with open_node(log=QuietLog(), **self.settings(folder)) as node:
                    await test(node)

        trio.run(bounded)

    def _check_on_disk(self) -> None:
        plugins = Plugins()
        state = plugins.storage(self.storage)
        log = plugins.storage(self.log_storage or state.default_log or state)
        if not (state.on_disk and log.on_disk):
            raise SkipTest("this storage is not persistent (on_disk=False)")

    # --- keys

    def test_a_key_has_its_value_and_its_revisions(self, tmp_path: Path) -> None:
        async def test(node: EmbeddedNode) -> None:
            for key, value in ((b"k", b"1"), (b"\0", b""), (b"\xff" * 2000, bytes(range(256)) * 1000)):
                created = (await node.put(key, value)).revision
                equal(await node.get(key), KeyValue(key, value, created, created, 1, 0), f"key {key[:8]!r}")
            changed = (await node.put(b"k", b"2")).revision
            equal(await node.get(b"k"), KeyValue(b"k", b"2", 2, changed, 2, 0), "a key that was changed")
            equal((await node.delete(b"k", prev_kv=True)).prev_kvs[0].value, b"2", "the deleted value")
            equal(await node.get(b"k"), None, "a key that was deleted")
            equal(await node.get(b"k", revision=2), KeyValue(b"k", b"1", 2, 2, 1, 0), "the key at an earlier revision")
            again = (await node.put(b"k", b"3")).revision
            equal(await node.get(b"k"), KeyValue(b"k", b"3", again, again, 1, 0), "a recreated key")

        self._run(tmp_path, test)

    def test_ranges_are_in_order_at_every_revision(self, tmp_path: Path) -> None:
        async def test(node: EmbeddedNode) -> None:
            for n in range(_KEYS):
                await node.put(b"k/%04d" % (n * 7919 % _KEYS), b"%d" % n)
            page = await node.get_prefix("k/")
            equal([kv.key for kv in page.kvs], [b"k/%04d" % n for n in range(_KEYS)], "keys of a prefix")
            half = await node.get_prefix("k/", revision=1 + _KEYS // 2)
            equal(half.count, _KEYS // 2, "keys as of the halfway revision")
            some = await node.get_range("k/0050", "k/0150", limit=7)
            equal((len(some.kvs), some.count, some.more), (7, 100, True), "a page of a range")
            equal((await node.delete_prefix("k/0")).deleted, _KEYS, "keys deleted")
            equal((await node.get_prefix("k/")).count, 0, "remaining keys")
            equal([kv.key async for kv in node.scan("k/", revision=1 + _KEYS)], [kv.key for kv in page.kvs], "a scan")

        self._run(tmp_path, test)

    def test_transaction_is_atomic(self, tmp_path: Path) -> None:
        async def test(node: EmbeddedNode) -> None:
            await node.put("a", b"1")
            done = await node.txn(
                compare=[Key("a").value == b"1", Key("b").missing],
                success=[Put("b", b"2"), Delete("a"), Get("b")],
                failure=[Put("c", b"3")],
            )
            equal((done.succeeded, done.revision), (True, 3), "a transaction whose comparisons succeed")
            refused = await node.txn(compare=[Key("b").missing], success=[Put("b", b"x")], failure=[Get("b")])
            equal((refused.succeeded, refused.revision), (False, 3), "a transaction whose comparisons fail")
            kvs = (await node.get_prefix("")).kvs
            equal([(kv.key, kv.mod_revision) for kv in kvs], [(b"b", 3)], "the keys and their mod revisions")

        self._run(tmp_path, test)

    # --- history

    def test_compaction_drops_history_and_keeps_current_values(self, tmp_path: Path) -> None:
        async def test(node: EmbeddedNode) -> None:
            for n in range(300):
                await node.put(b"k%d" % (n % 30), b"%d" % n * 100)
            await node.delete("k3")
            before = await node.get_prefix("k")
            await node.compact(250, physical=True)
            equal((await node.get_prefix("k")).kvs, before.kvs, "current keys after a compaction")
            equal((await node.get_prefix("k", revision=250)).count, 30, "keys at the compaction revision")
            try:
                await node.get("k1", revision=249)
            except errors.Compacted:
                pass  # the same error as etcd's
            else:
                fail("reading a compacted revision succeeded")
            await node.maintenance.defragment()
            equal((await node.get_prefix("k")).kvs, before.kvs, "current keys after a defragmentation")

        self._run(tmp_path, test)

    def test_watch_delivers_every_change_since_a_revision(self, tmp_path: Path) -> None:
        async def test(node: EmbeddedNode) -> None:
            for n in range(200):
                await node.put(b"w/%d" % (n % 5), b"%d" % n)
            await node.delete_prefix("w/1")
            async with node.watch_prefix("w/", start_revision=2, prev_kv=True) as watch:
                await node.put("w/new", b"live")
                seen = [await watch.__anext__() for _ in range(202)]
            equal([event.kv.mod_revision for event in seen], list(range(2, 204)), "revisions of the events")
            equal([event.kv.value for event in seen[:200]], [b"%d" % n for n in range(200)], "values of the events")
            equal(seen[200].kind, EventKind.DELETE, "the deletion event")
            equal(seen[200].prev_kv and seen[200].prev_kv.value, b"196", "the previous value in the deletion event")
            equal(seen[201].kv.value, b"live", "an event that occurred during the watch")

        self._run(tmp_path, test)

    # --- leases

    def test_keys_are_deleted_with_their_lease(self, tmp_path: Path) -> None:
        async def test(node: EmbeddedNode) -> None:
            kept, revoked = await node.lease_grant(3600), await node.lease_grant(3600)
            for n in range(10):
                await node.put(b"l/%d" % n, b"v", lease=(kept if n % 2 else revoked).id)
            await node.lease_revoke(revoked.id)
            equal((await node.get_prefix("l/")).count, 5, "keys of the remaining lease")
            info = await node.lease_time_to_live(kept.id, keys=True)
            equal(sorted(info.keys), [b"l/%d" % n for n in (1, 3, 5, 7, 9)], "keys attached to the lease")
            short_lived = await node.lease_grant(1)
            put = await node.put("l/short", b"v", lease=short_lived.id)
            async with node.watch("l/short", start_revision=put.revision + 1) as watch:
                equal((await watch.__anext__()).kind, EventKind.DELETE, "the event for a key whose lease expires")

        self._run(tmp_path, test)

    # --- restarts and crashes

    def test_stopped_node_restarts_with_all_data(self, tmp_path: Path) -> None:
        self._check_on_disk()

        async def fill(node: EmbeddedNode) -> None:
            await _fill(node)
            seen_state.append(await _everything(node))

        async def compare(node: EmbeddedNode) -> None:
            equal(await _everything(node), seen_state[0], "keys, history, leases and hash after a restart")
            await node.put("after", b"v")
            seen_state[0] = await _everything(node)

        seen_state: list[object] = []
        self._run(tmp_path / "data", fill)
        self._run(tmp_path / "data", compare)
        self._run(tmp_path / "data", compare)
        self._expect_sound(tmp_path / "data")

    def test_killed_node_keeps_acknowledged_writes(self, tmp_path: Path) -> None:
        self._check_on_disk()
        path = tmp_path / "data"
        acknowledged = 0
        for _ in range(_KILLS):
            with spawned(self, partial(self._put_for_ever, path)) as child:
                for _ in range(_KILLED_AFTER):
                    child.read_line()
                child.kill()
                acknowledged = max([acknowledged, *map(int, child.rest())])
            self._run(path, partial(_expect_numbers, acknowledged))
        self._expect_sound(path)

    def _put_for_ever(self, path: Path, emit: Callable[[str], None]) -> None:
        async def put(node: EmbeddedNode) -> None:
            number = (await node.get_prefix("n/", count_only=True)).count
            while True:
                number += 1
                await node.put(b"n/%06d" % number, b"%d" % number)
                if number % 25 == 0:
                    page = await node.get_prefix("", limit=1)
                    await node.compact(page.revision - 5)
                emit(str(number))

        async def main() -> None:
            async with open_node(log=QuietLog(), **self.settings(path)) as node:
                await put(node)

        trio.run(main)

    def test_joining_member_receives_all_data(self, tmp_path: Path) -> None:
        """The new member's state store installs a snapshot of the other member's."""
        settings = partial(self._member_settings, tmp_path)

        async def main() -> None:
            with trio.fail_after(_DEADLINE_S):
                async with open_cluster(1, tmp_path, **settings("m1")) as cluster:
                    first = Client(EmbeddedBackend.of(cluster.nodes["m1"]))
                    await _fill(first)
                    await first.cluster.add(["local://m2:1"])
                    cluster.add("m2", **settings("m2"))
                    await cluster.until(lambda: "m2" in cluster.nodes)
                    second = Client(EmbeddedBackend.of(cluster.nodes["m2"]))
                    equal(await _everything(second), await _everything(first), "the data on two members")

        trio.run(main)

    def _member_settings(self, folder: Path, member: str) -> dict[str, Any]:
        """The fields of NodeConfig that `settings` changes, because a local cluster takes fields, not keywords."""
        config, default = resolve(self.settings(folder / member)).config, resolve({}).config
        names = [each.name for each in fields(config) if each.name != "data_dir"]
        changed = {name: getattr(config, name) for name in names if getattr(config, name) != getattr(default, name)}
        return changed | {"storage": config.storage}  # the cluster's own default is memory

    # --- operations

    def test_restore_replaces_a_directory_and_keeps_the_old_data(self, tmp_path: Path) -> None:
        """As in `trimaran cluster restore`, the old directory is moved aside, and the settings stay the same."""
        self._check_on_disk()
        path, snapshot, seen = tmp_path / "data", tmp_path / "snapshot.db", {}

        async def fill(node: EmbeddedNode) -> None:
            await _fill(node)
            await save_snapshot(node, snapshot, plaintext=True)
            seen["restored"] = await _everything(node)
            await node.put("later", b"v")
            seen["old"] = await _everything(node)

        async def compare(which: str, node: EmbeddedNode) -> None:
            equal(await _everything(node), seen[which], f"the {which} data")

        self._run(path, fill)
        old = path.rename(tmp_path / "old")
        try:
            run_restore(snapshot, resolve(self.settings(path)).config)
        except RestoreError as error:
            fail(f"the restore failed: {error}")
        self._run(path, partial(compare, "restored"))
        shutil.rmtree(path)
        self._run(old.rename(path), partial(compare, "old"))

    def test_member_that_lost_its_directory_rejoins(self, tmp_path: Path) -> None:
        async def rejoin(cluster: LocalCluster, member_id: int) -> None:
            shutil.rmtree(tmp_path / "m3")
            await cluster.clients["m1"].cluster.remove(member_id)
            await cluster.clients["m1"].cluster.add(["local://m3:1"])
            cluster.add("m3", **self._member_settings(tmp_path, "m3"))

        self._expect_return(tmp_path, rejoin, repairs=0)

    def test_member_repairs_a_damaged_state(self, tmp_path: Path) -> None:
        async def damage(cluster: LocalCluster, _member_id: int) -> None:
            await trio.to_thread.run_sync(_damage_state, cluster.configs["m3"])
            cluster.launch(cluster.configs["m3"])

        self._expect_return(tmp_path, damage, repairs=1)

    def _expect_return(
        self, folder: Path, launch: Callable[[LocalCluster, int], Awaitable[None]], repairs: int
    ) -> None:
        """Stop m3 of three members. After `launch`, it must have the same data as the others."""
        self._check_on_disk()
        log = KeptLog()

        async def main() -> None:
            prompt = {"strict_reconfig_check": False}  # or a new cluster refuses changes of members for some seconds
            settings = {name: self._member_settings(folder, name) | prompt for name in ("m1", "m2", "m3")}
            with trio.fail_after(_DEADLINE_S):
                async with launch_cluster(settings, folder, log) as cluster:
                    await _fill(cluster.clients["m3"])
                    member_id = cluster.nodes["m3"].status().member_id
                    await cluster.stop("m3")
                    await launch(cluster, member_id)
                    await cluster.until(lambda: "m3" in cluster.nodes)
                    third, first = cluster.clients["m3"], cluster.clients["m1"]
                    await third.put("after", b"v")
                    equal(await _everything(third), await _everything(first), "the data on two members")
                    equal(sum(event == "repair_finished" for event, _ in log.lines), repairs, "the number of repairs")

        try:
            trio.run(main)
        except ExceptionGroup as group:
            if group.subgroup(StartupError) is None:
                raise
            fail(f"the member did not start: {failures_of(group)!r}")

    def _expect_sound(self, path: Path) -> None:
        config = resolve(self.settings(path)).config
        report = trio.run(check_data_dir, config)
        equal([str(problem) for problem in report.problems], [], "problems that `trimaran check` finds")


def _damage_state(config: NodeConfig) -> None:
    """Write a stray pair, which also damages a state on a server. Then invert the start of each file that this changed."""

    def files() -> dict[Path, bytes]:
        return {each: each.read_bytes() for each in matching(config.data_dir, "**/*") if is_file(each)}

    before, batch = files(), WriteBatch()
    batch.put("meta", b"stray", b"v")
    with closing(open_directory(config, Plugins())) as opened:
        state = getattr(opened.state, "inner", opened.state)  # below the kernel's checksums
        state.commit(batch)
        state.sync()
    for file, data in files().items():
        if data != before.get(file):
            file.write_bytes(bytes(byte ^ 0xFF for byte in data[:_DAMAGED_BYTES]) + data[_DAMAGED_BYTES:])
    (config.data_dir / "repairing").touch()  # a new cluster may have no checksums yet


async def _fill(node: Client) -> None:
    """Write a mix of data: versions, deletions, leases, a compaction and later changes."""
    lease = await node.lease_grant(3600, lease_id=4711)
    for n in range(120):
        await node.put(b"k%d" % (n % 9), b"%d" % n * 20, lease=lease.id if n % 3 == 0 else 0)
    await node.delete_range("k5", "k7")
    await node.compact(60, physical=True)
    await node.txn(success=[Put("t1", b"1"), Put("t2", b"2"), Delete("k0")])


async def _everything(node: Client) -> object:
    """Everything that clients can see, including the history since the compaction."""
    page = await node.get_prefix("")
    old = await node.get_prefix("", revision=60)
    hashed = await node.maintenance.hash_kv()
    info = await node.lease_time_to_live(4711, keys=True)
    return page.kvs, page.revision, old.kvs, hashed.hash, hashed.compact_revision, sorted(info.keys)


async def _expect_numbers(acknowledged: int, node: Client) -> None:
    kvs = (await node.get_prefix("n/")).kvs
    if not acknowledged <= len(kvs) <= acknowledged + 1:
        fail(f"only {len(kvs)} of {acknowledged} acknowledged writes survived")
    equal([kv.key for kv in kvs], [b"n/%06d" % n for n in range(1, len(kvs) + 1)], "keys after a kill")
