"""Members over a shared log that cache their state on disk, in this process."""

import resource
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from functools import partial

import pytest
import trio

from tests.plugins.order.memory import ThreadedLog, plugin_over
from tests.plugins.storage.on_server import on_server
from trimaran.api.errors import NoLeader, Stopped
from trimaran.client import open_node
from trimaran.hooks.order import SharedLogError
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError, StorageLockedError
from trimaran.runtime.base.config import ConfigError
from trimaran.runtime.failure import NodeError
from trimaran.runtime.storage import saved_index
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_server.shared_log import start
from trimaran_server.shared_log.batch import encode_batch
from trimaran_server.shared_log.cache_directory import FORMAT, HOST_CACHE
from trimaran_server.shared_log.core import SnapshotPace
from trimaran_testing.recording import KeptLog

VALUE = b"a value to recognize"


class RepairLog(KeptLog):
    def __init__(self):
        super().__init__()
        self.repaired = trio.Event()

    def info(self, event, **values):
        self.debug(event, **values)
        if event == "repair_finished":
            self.repaired.set()


class Site:
    """A log, and a cache directory. `events` are those of the last member, `loads` the snapshots that it has loaded."""

    def __init__(self, folder):
        self.cache = folder / "cache"
        self.shared = ThreadedLog()
        self.settings = {}

    @asynccontextmanager
    async def member(self, **settings):
        self.log, self.loads, memory = RepairLog(), 0, self.shared.log

        def load(write):
            self.loads += 1
            return type(memory).load(memory, write)

        memory.load = load
        settings = {"state_cache_dir": self.cache, "value_cache_bytes": 1, **self.settings, **settings}
        with trio.fail_after(60):
            async with open_node(order=plugin_over(self.shared), log=self.log, **settings) as node:
                yield node

    def run(self, puts=(), **settings):
        """Start a member, write, and return all keys with their values."""

        async def main():
            async with self.member(**settings) as node:
                for key, value in dict(puts).items():
                    await node.put(key, value)
                return {each.key: each.value for each in await node.get_prefix("")}

        return trio.run(main)

    @property
    def events(self):
        return dict(self.log.lines)

    @property
    def discarded(self):
        return self.events["state_cache_discarded"]["reason"]

    @property
    def store(self):
        [store] = self.cache.iterdir()
        return store


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def flip(path, text):
    data = path.read_bytes()
    assert text in data
    path.write_bytes(data.replace(text, text.swapcase()))


def encrypted(folder, *keys):
    write_key_file(folder / "keys", KeyFile(keys[-1], keys))
    return {"wrappers": ["encrypted"], "plugin_options": {"wrapper.encrypted": {"key_file": str(folder / "keys")}}}


def test_a_cache_keeps_its_index_from_a_stop_to_the_next_start(site, monkeypatch):
    monkeypatch.setattr(saved_index, "OLD_VERSIONS_MIN", 1)
    for value in (b"1", b"2", b"3"):
        site.run({"a": value})
    assert site.run() == {b"a": b"3"}
    assert ("index_loaded" in site.events, site.loads) == (True, 0)


def test_cache_may_be_in_the_data_directory_itself(site):
    site.run({"a": b"1"})
    assert site.run(data_dir=site.cache) == {b"a": b"1"}


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_a_restarted_member_fetches_what_it_missed_and_no_snapshot(site, storage):
    site.run({"a": b"1", "b": b"1"}, storage=storage)
    site.run({"b": b"2"}, state_cache_dir=None)
    assert site.run(storage=storage) == {b"a": b"1", b"b": b"2"}
    assert site.loads == 0
    assert "started_from_cache" in site.events


@pytest.mark.parametrize(("options", "places"), [({}, 2), ({"database": "cache"}, 1)])
def test_a_cache_on_a_server_is_reused_and_rebuilt(site, tmp_path, options, places):
    site.settings = on_server(tmp_path / "server", **options)
    site.run({"k": b"v"})
    assert (site.run(), site.loads) == ({b"k": b"v"}, 0)
    shutil.rmtree(site.cache)
    assert (site.run(), site.loads) == ({b"k": b"v"}, 1)
    assert len(list((tmp_path / "server").iterdir())) == places


def test_a_new_cache_does_not_overwrite_the_state_of_a_member(site, tmp_path):
    async def get(*puts):
        async with open_node(data_dir=tmp_path / "data", **site.settings) as node:
            for value in puts:
                await node.put("k", value)
            return (await node.get("k")).value

    site.settings = on_server(tmp_path / "server", database="prod")
    trio.run(get, b"precious")
    for _ in range(2):
        with pytest.raises(StorageError, match="'remote' has leftover data"):
            site.run()
    assert trio.run(get) == b"precious"


def test_a_cache_is_reused_after_a_compaction_and_a_defragmentation(site):
    async def main():
        async with site.member() as node:
            await node.put("k", b"1")
            await node.compact((await node.put("k", b"2")).revision, physical=True)
            await node.maintenance.defragment()

    trio.run(main)
    assert (site.run(), site.loads) == ({b"k": b"2"}, 0)


def delete_a_record(store):
    with closing(sqlite3.connect(store / "state.db")) as database, database:
        database.execute("DELETE FROM revisions WHERE position = (SELECT min(position) FROM revisions)")


DAMAGE = {
    "no database": lambda store: (store / "state.db").unlink(),
    "no format": lambda store: (store / "format").unlink(),
    "truncated": lambda store: (store / "state.db").write_bytes((store / "state.db").read_bytes()[:5000]),
    "garbage": lambda store: (store / "state.db").write_bytes(b"x" * 50_000),
    "flipped value": lambda store: flip(store / "state.db", VALUE),
    "missing record": delete_a_record,
    "newer release": lambda store: store.rename(store.with_name(store.name.replace(f"-{FORMAT}-", f"-{FORMAT + 1}-"))),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_cache_is_discarded_and_rebuilt(site, damage):
    content = site.run({"a": VALUE, "b": b"2"})
    DAMAGE[damage](site.store)
    assert site.run(value_cache_bytes=0) == content
    assert site.discarded
    assert (site.run(), site.loads) == (content, 0)


@pytest.mark.parametrize(("damage", "repairs"), [("truncated", 1), ("flipped value", 1), ("newer release", 0)])
def test_damage_that_a_start_finds_counts_as_a_repair(site, damage, repairs):
    site.run({"a": VALUE, "b": b"2"})
    DAMAGE[damage](site.store)

    async def main():
        async with site.member(value_cache_bytes=0) as node:
            return node.node.metrics.repairs

    assert (trio.run(main), "state_damaged" in site.events) == (repairs, bool(repairs))


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_damage_that_is_found_later_makes_the_running_member_rebuild_the_cache(site, tmp_path, is_encrypted):
    site.settings = encrypted(tmp_path, new_key()) if is_encrypted else {}
    site.run({"a": VALUE})

    async def main():
        async with site.member() as node:
            delete_a_record(site.store)
            with pytest.raises(NoLeader):
                await node.get("a")
            await site.log.repaired.wait()
            await node.put("b", b"after")
            assert ((await node.get("a")).value, node.node.metrics.repairs) == (VALUE, 1)

    trio.run(main)
    assert site.run() == {b"a": VALUE, b"b": b"after"}
    assert "started_from_cache" in site.events


def test_member_under_repair_neither_leads_nor_saves_a_snapshot(site):
    async def main():
        async with site.member() as node:
            await node.put("a", VALUE)
            inner, seen = node.node.replica, []
            resume = inner.recovery.resume

            def resumed():
                resume()
                inner.engine._exchange._take_snapshot()  # as if one had become due just now
                seen.append(inner.member.order.is_absent())

            inner.recovery.resume = resumed
            inner.member.fail(StorageCorruptError("damaged"))
            await site.log.repaired.wait()
            assert seen == [True]

    trio.run(main)
    assert ("snapshot_failed" in site.events, "snapshot_saved" in site.events) == (True, False)
    assert site.run(state_cache_dir=None) == {b"a": VALUE}


def test_without_repairs_damage_stops_the_member_and_the_next_start_rebuilds_the_cache(site):
    content = site.run({"a": VALUE})
    flip(site.store / "state.db", VALUE)

    async def main():
        async with site.member(auto_repair=False) as node:
            with suppress(NoLeader):  # unless the body is cancelled first
                await node.get("a")
            await trio.sleep_forever()

    with pytest.raises(NodeError, match="does not match its checksum"):
        trio.run(main)
    assert site.run() == content
    assert site.discarded


@pytest.mark.parametrize("name", ["", "state.db", "state.db-wal"])
def test_deleting_the_cache_stops_a_running_member_before_it_can_save_a_wrong_snapshot(site, monkeypatch, name):
    monkeypatch.setattr(start, "SharedOrder", partial(start.SharedOrder, pace=SnapshotPace(10_000)))

    async def main():
        async with site.member() as node:
            await node.put("a", VALUE)
            if name:
                (site.store / name).unlink()
            else:
                shutil.rmtree(site.cache)
            await node.put("b", bytes(20_000))
            await trio.sleep_forever()

    with pytest.raises(NodeError, match="the state store failed"):
        trio.run(main)
    assert "snapshot_saved" not in site.events
    assert site.run() == {b"a": VALUE, b"b": bytes(20_000)}


def test_the_cache_of_another_cluster_is_discarded(site):
    site.run({"a": b"1"})
    site.shared = ThreadedLog(cluster_id=6)
    content = site.run({"b": b"2"}, state_cache_dir=None)
    assert site.run() == content
    assert site.discarded


def test_a_cache_is_kept_if_the_log_refuses_the_start(site):
    def refuse(_after):
        raise SharedLogError("permission denied")

    content = site.run({"a": b"1"})
    site.shared.log.read = refuse
    with pytest.raises(SharedLogError, match="permission denied"):
        site.run()
    del site.shared.log.read
    assert (site.run(), site.loads) == (content, 0)


@pytest.mark.parametrize(("writes", "reason"), [(0, "does not have entry"), (10, "has a different entry")])
def test_a_cache_with_lost_entries_is_discarded(site, writes, reason):
    site.run({"kept": b"1"})
    last = site.shared.log.last
    site.run({f"lost{number}": b"" for number in range(8)})
    site.shared.lose(site.shared.log.last - last)
    content = site.run({f"new{number}": b"" for number in range(writes)}, state_cache_dir=None)
    assert site.run() == content
    assert reason in site.discarded


@pytest.mark.parametrize("restarts", [0, 1])
@pytest.mark.parametrize("chained", [False, True])
def test_a_cache_with_lost_entries_is_discarded_even_if_its_last_batches_were_retried(site, restarts, chained):
    """A member that got no response repeats its batch with the same mark, and it may get the same index and term."""
    log = site.shared.log
    log.chained = chained
    site.run({"kept": b"1", "lost": b"1"})
    for _ in range(restarts):
        site.run()
    batches = log._batches
    [at] = [at for at, batch in enumerate(batches) if b"lost" in batch.data]
    batches[at] = batches[at]._replace(mark=1, data=encode_batch([b""] * batches[at].count))
    log._batches = batches[:at]
    for batch in batches[at:]:
        log._batches.append(batch._replace(chain=log._next_chain(batch.last, batch.mark)))
    assert site.run() == {b"kept": b"1"}
    assert "has a different entry" in site.discarded


@contextmanager
def full_disk():
    """No file can grow beyond 1 MiB."""
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_a_full_disk_stops_the_member_and_loses_no_acknowledged_write(site, storage):
    acknowledged = {}

    async def main():
        async with site.member(storage=storage) as node:
            with suppress(Stopped):  # unless the body is cancelled first
                for number in range(20):
                    await node.put(b"%d" % number, bytes(100_000))
                    acknowledged[b"%d" % number] = bytes(100_000)
            await trio.sleep_forever()

    with full_disk(), pytest.raises(NodeError, match="the state store failed"):
        trio.run(main)
    assert f"the next start rebuilds the state cache in {site.cache}" in site.events["store_failed"]["error"]
    assert acknowledged
    assert site.run(state_cache_dir=None).items() >= acknowledged.items()
    assert site.run(storage=storage).items() >= acknowledged.items()
    assert "failed while it was last used" in site.discarded


def test_a_start_without_space_for_the_snapshot_names_the_directory(site, monkeypatch):
    monkeypatch.setattr(start, "SharedOrder", partial(start.SharedOrder, pace=SnapshotPace(1 << 20)))

    async def main():
        async with site.member(state_cache_dir=None) as node:
            await node.put("k", bytes(1_200_000))
            while "snapshot_saved" not in site.events:
                await trio.sleep(0.01)

    trio.run(main)
    with full_disk(), pytest.raises(StorageError, match=f"snapshot cannot be written to {site.cache}: File too large"):
        site.run()
    assert site.run() == {b"k": bytes(1_200_000)}


def test_a_cache_that_is_older_than_the_log_is_discarded(site, monkeypatch):
    site.run({"a": b"1"})
    monkeypatch.setattr(start, "SharedOrder", partial(start.SharedOrder, pace=SnapshotPace(1000, 0.0)))
    last = site.shared.log.last

    async def main():
        async with site.member(state_cache_dir=None) as node:
            while site.shared.read(0).trimmed <= last:
                await node.put("a", bytes(2000))

    trio.run(main)
    assert site.run() == {b"a": bytes(2000)}
    assert "trimmed" in site.discarded


def test_a_cache_is_reused_if_only_its_earlier_batches_were_trimmed(site):
    content = site.run({"a": b"1", "b": VALUE})
    [last] = [batch.last for batch in site.shared.log._batches if VALUE in batch.data]
    site.shared.trim(last)
    assert (site.run(), site.loads) == (content, 0)


def test_entries_from_before_a_restart_count_towards_the_next_snapshot(site, monkeypatch):
    monkeypatch.setattr(start, "SharedOrder", partial(start.SharedOrder, pace=SnapshotPace(10_000)))
    site.run({"a": bytes(6000)})

    async def main():
        async with site.member() as node:
            await node.put("b", bytes(6000))
            while "snapshot_saved" not in site.events:
                await trio.sleep(0.01)

    trio.run(main)
    assert site.run(state_cache_dir=None) == {b"a": bytes(6000), b"b": bytes(6000)}


def test_a_snapshot_that_a_running_member_installs_is_cached_too(site):
    async def main():
        async with site.member() as node:
            await node.put("lost", b"1")
            site.shared.lose(site.shared.log.last)
            while "snapshot_installed" not in site.events or not await node.cluster.members():
                await trio.sleep(0.01)
            await node.put("new", b"1")

    trio.run(main)
    assert (site.run(), site.loads) == ({b"new": b"1"}, 0)


def test_a_directory_with_other_files_is_refused_unchanged(site):
    async def main():
        async with open_node(data_dir=site.cache) as node:
            await node.put("k", b"1")

    trio.run(main)
    before = files_in(site.cache)
    with pytest.raises(StorageForeignError, match="not part of a state cache"):
        site.run()
    assert files_in(site.cache) == before


def test_two_members_cannot_share_a_cache(site):
    async def main():
        async with site.member() as node:
            with pytest.raises(StorageLockedError, match="in use by another member"):
                async with site.member():
                    pass
            await node.put("k", b"1")

    trio.run(main)


def test_the_setting_needs_a_shared_log_and_a_storage_on_disk(site, tmp_path):
    async def main():
        async with open_node(data_dir=tmp_path / "data", state_cache_dir=site.cache):
            pass

    with pytest.raises(ConfigError, match="is for a shared log"):
        trio.run(main)
    with pytest.raises(ConfigError, match="not 'memory'"):
        site.run(storage="memory")
    assert not list(tmp_path.iterdir())


def test_an_encrypted_cache_has_no_plaintext_and_follows_a_rotation(site, tmp_path):
    old, new = new_key(), new_key()
    site.settings = encrypted(tmp_path, old)
    content = site.run({"a": VALUE})
    assert not any(VALUE in data for data in files_in(site.cache).values())
    shutil.copytree(site.cache, tmp_path / "stale")

    async def main():
        async with site.member() as node:
            await node.maintenance.defragment()

    encrypted(tmp_path, old, new)
    trio.run(main)
    encrypted(tmp_path, new)
    assert site.run() == content
    assert "started_from_cache" in site.events
    assert site.run(state_cache_dir=tmp_path / "stale") == content
    assert old.id in site.discarded


def test_a_cache_that_was_written_with_other_wrappers_is_discarded(site, tmp_path):
    site.run({"a": VALUE})
    site.shared = ThreadedLog()
    site.settings = encrypted(tmp_path, new_key())
    site.run(state_cache_dir=None)
    assert site.run() == {}
    assert "--wrappers" in site.discarded
    assert not any(VALUE in data for data in files_in(site.cache).values())


def test_the_quota_counts_about_as_much_with_a_cache_as_without(site):
    site.run({f"key{number}": bytes(20_000) for number in range(50)})

    async def used_bytes(**settings):
        async with site.member(**settings) as node:
            await node.compact((await node.put("k", b"")).revision, physical=True)  # waits for the state store
            return (await node.maintenance.status()).db_size_in_use_bytes

    assert 0.9 < trio.run(used_bytes) / trio.run(partial(used_bytes, state_cache_dir=None)) < 1.4


@pytest.mark.parametrize("damage", [None, "garbage", "newer release"])
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_no_store_is_created_in_an_empty_log_beside_the_cache_of_one(site, tmp_path, is_encrypted, damage):
    site.settings = encrypted(tmp_path, new_key()) if is_encrypted else {}
    site.run({"a": VALUE})
    if damage:
        DAMAGE[damage](site.store)
    database = (site.store / "state.db").read_bytes()
    site.shared = ThreadedLog()
    for _ in range(2):
        with pytest.raises(ConfigError, match=f"has the cache of one.* delete {site.cache}$"):
            site.run()
        assert "state_cache_discarded" not in site.events
    assert (site.store / "state.db").read_bytes() == database
    shutil.rmtree(site.cache)
    assert site.run() == {}


def test_cache_of_a_host_stops_a_member_that_does_not_use_it(site, tmp_path):
    site.run({"a": VALUE}, state_cache_dir=tmp_path / "member" / HOST_CACHE)
    site.shared = ThreadedLog()
    with pytest.raises(ConfigError, match="has the cache of one"):
        site.run(data_dir=tmp_path / "member", state_cache_dir=None)


def test_cache_survives_a_start_during_an_unfinished_restore(site):
    site.run({"a": VALUE})
    site.shared = ThreadedLog()
    read = site.shared.log.read
    site.shared.log.read = lambda after: read(after)._replace(term=1)  # as a restore reserves it
    with pytest.raises(SharedLogError, match="has not finished"):
        site.run()
    assert VALUE in (site.store / "state.db").read_bytes()


@pytest.mark.parametrize("step", ["_create", "install_snapshot"])
def test_interrupted_first_start_does_not_stop_the_next(site, step, monkeypatch):
    def fail(*_):
        raise StorageError("interrupted")

    with monkeypatch.context() as patch:
        patch.setattr(start, step, fail)
        with pytest.raises(StorageError, match="interrupted"):
            site.run()
    assert site.run({"a": b"1"}) == {b"a": b"1"}


def test_cache_of_a_faster_member_is_no_reason_to_refuse(site, tmp_path, monkeypatch):
    create = start._create

    def lose_the_race(shared, config, log):
        create(shared, config, log)
        (config.data_dir / HOST_CACHE / f"trimaran-state-{FORMAT}-{0:016x}").mkdir(parents=True)
        create(shared, config, log)

    monkeypatch.setattr(start, "_create", lose_the_race)
    assert site.run({"a": b"1"}, data_dir=tmp_path / "member") == {b"a": b"1"}
