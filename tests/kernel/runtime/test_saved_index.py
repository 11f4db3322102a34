"""The index that a stop saves: a start with it has the same store as one without, and still finds damage."""

import random
import sqlite3
from contextlib import asynccontextmanager, closing
from copy import deepcopy

import pytest
import trio

import trimaran
from tests.plugins.storage.encrypted.keys import activate_new_key, add_key, cli, encrypted
from trimaran.hooks.storage import StorageCorruptError, StorageForeignError
from trimaran.hooks.wrapper import Wrapper, WrapperPlugin
from trimaran.mvcc.checksums import seal
from trimaran.mvcc.pace import Pace
from trimaran.runtime.failure import NodeError
from trimaran.runtime.replica import Replica
from trimaran.runtime.storage import saved_index
from trimaran.runtime.storage.saved_index import INDEX_FILE
from trimaran_cipher.key_file import read_key_file, write_key_file
from trimaran_testing.recording import KeptLog

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "trio"


class Log(KeptLog):
    def __init__(self):
        super().__init__()
        self.verified = trio.Event()

    def debug(self, event, **values):
        super().debug(event, **values)
        if event == "records_verified":
            self.verified.set()


class Site:
    """A data directory. `replica` and `log` are those of its last node."""

    def __init__(self, folder):
        self.folder, self.data, self.settings = folder, folder / "data", {}
        self.index = self.data / INDEX_FILE

    @property
    def used_index(self):
        return "index_loaded" in dict(self.log.lines)

    @asynccontextmanager
    async def node(self, **settings):
        self.log = Log()
        async with trimaran.open_node(data_dir=self.data, log=self.log, **self.settings, **settings) as node:
            yield node

    async def age(self, seed=0, *, compacts=True):
        """Writes, deletions and leases on a few keys; the last write is a deletion."""
        chance = random.Random(seed)
        async with self.node() as node:
            lease = (await node.lease_grant(600)).id
            for step in range(100):
                keys = [f"private/{number}" for number in chance.sample(range(12), 3)]
                puts = [trimaran.Put(key, b"%d" % step, chance.choice([0, lease])) for key in keys[1:]]
                done = await node.txn(success=[*puts, trimaran.Delete(keys[0])])
                if step == 30 and compacts:
                    await node.compact(done.revision, physical=True)
            await node.delete(keys[1])
        return lease

    def change_state(self, statement, *values):
        with closing(sqlite3.connect(self.data / "state.db")) as database, database:
            return database.execute(statement, values).fetchall()

    def seen(self):
        """All that the last node has loaded."""
        machine = self.replica.member.machine
        store, index = machine.store, machine.store.index
        live = {key: store.whole(wire) for key, wire in index.live.items()}
        of_index = list(index.keys), list(index.ghosts), dict(index.subs), deepcopy(index.older)
        return store.revision, store.compact_revision, live, index.old_versions.count, *of_index


@pytest.fixture
def site(tmp_path, monkeypatch):
    made, start = Site(tmp_path), Replica.start

    def note_replica(replica, *args):
        made.replica = replica
        return start(replica, *args)

    monkeypatch.setattr(saved_index, "OLD_VERSIONS_MIN", 10)
    monkeypatch.setattr(Replica, "start", note_replica)
    return made


async def contents(site, lease):
    async with site.node() as node:
        assert not site.index.exists()
        keys = sorted((await node.lease_time_to_live(lease, keys=True)).keys)
        return site.seen(), keys, (await node.maintenance.hash_kv()).hash


@pytest.mark.parametrize(
    "settings", [{}, {"value_cache_bytes": 1}, {"storage": "lmdb"}], ids=["values", "stubs", "lmdb"]
)
async def test_start_with_the_index_has_the_same_store_as_one_without(site, settings):
    site.settings = settings
    for seed in range(2):  # the second round writes and compacts after a start with the index
        lease = await site.age(seed)
        with_index = await contents(site, lease)
        assert site.used_index
        site.index.unlink()
        assert await contents(site, lease) == with_index
        assert not site.used_index


async def test_store_with_few_old_versions_saves_none(site):
    async with site.node() as node:
        await node.put("key", b"value")
    assert not site.index.exists()


@pytest.mark.parametrize("fault", ["stale", "flipped", "cut", "empty", "another shape"])
async def test_unusable_index_is_ignored(site, fault):
    await site.age()
    older = site.index.read_bytes()
    lease = await site.age(1)
    expected, saved = await contents(site, lease), site.index.read_bytes()
    flipped = saved.replace(b"private/", b"Private/", 1)
    faulty = {
        "stale": older,
        "flipped": flipped,
        "cut": saved[:-9],
        "empty": b"",
        "another shape": seal(saved_index._FORMAT, b"\x01"),
    }
    site.index.write_bytes(faulty[fault])
    assert await contents(site, lease) == expected
    assert not site.used_index


async def test_index_is_not_saved_in_the_middle_of_an_entry(site):
    await site.age()
    async with site.node() as node, trio.open_nursery() as nursery:
        member = site.replica.member
        await node.txn(success=[trimaran.Put(f"many/{number}", b"") for number in range(20)])
        await node.maintenance.defragment()  # saves all changes
        member.machine.pace = Pace(1)
        nursery.start_soon(lambda: node.txn(success=[trimaran.Delete(f"many/{number}") for number in range(20)]))
        while not member.store.is_hiding:
            await trio.lowlevel.checkpoint()
        await site.replica._save_index()
        assert not site.index.exists()


OLDEST = "(SELECT min(position) FROM revisions)"
DAMAGE = {
    "changed": f"UPDATE revisions SET key = CAST('other' AS BLOB) WHERE position = {OLDEST}",
    "missing": f"DELETE FROM revisions WHERE position = {OLDEST}",
}


async def check_damage_is_found(site):
    with trio.fail_after(60), pytest.raises(NodeError, match="the state is damaged"):
        async with site.node():
            await trio.sleep_forever()
    assert site.used_index
    assert not site.index.exists()
    with pytest.raises(StorageCorruptError):  # before it serves anything
        await site.node().__aenter__()


@pytest.mark.parametrize("damage", DAMAGE)
async def test_damage_in_an_old_record_is_found_after_the_start(site, damage):
    await site.age(compacts=False)
    async with site.node():
        await site.log.verified.wait()  # so that the next run begins after the damage
    site.change_state(DAMAGE[damage])
    await check_damage_is_found(site)


async def test_compacted_record_that_reappears_is_found_after_the_start(site):
    await site.age(compacts=False)
    columns = ", ".join(name for _, name, *_ in site.change_state("PRAGMA table_info(revisions)"))
    [record] = site.change_state(f"SELECT {columns} FROM revisions WHERE position = {OLDEST}")
    async with site.node() as node:
        await node.compact(30, physical=True)
    site.change_state(f"INSERT INTO revisions VALUES ({', '.join('?' * len(record))})", *record)
    await check_damage_is_found(site)


async def test_missing_current_record_refuses_the_start(site):
    await site.age()
    async with site.node() as node:
        await node.put("newest", b"value")
    site.change_state("DELETE FROM revisions WHERE position = (SELECT max(position) FROM revisions)")
    with pytest.raises(StorageCorruptError, match="missing"):
        await site.node().__aenter__()


async def test_encrypted_index_hides_the_keys_and_knows_which_the_records_need(site):
    first = add_key(key_file := site.folder / "keys")
    site.settings = encrypted(key_file)
    await site.age(compacts=False)
    activate_new_key(key_file)
    await site.age(compacts=False)
    assert b"private/" not in site.index.read_bytes()
    async with site.node():
        assert site.used_index
        assert bytes.fromhex(f"e1{first}") in site.replica.stores.checked.inner.used
    both = read_key_file(key_file)
    write_key_file(key_file, both._replace(keys=(both.active,)))
    with pytest.raises(StorageForeignError, match=first):
        await site.node().__aenter__()
    write_key_file(key_file, both)
    assert site.index.exists()
    cli(
        "defrag",
        "--data-dir",
        site.data,
        "--wrappers=encrypted",
        f"--plugin-option=wrapper.encrypted.key_file={key_file}",
    )
    assert not site.index.exists()


async def test_wrapper_that_may_encrypt_but_cannot_seal_gets_no_index(site):
    site.settings = {"wrappers": [WrapperPlugin("secretive", "", lambda _: Wrapper(), changes_format=True)]}
    await site.age()
    assert not site.index.exists()
