"""What `ordered_storage` adds to a library: errors, sizes, folders and bounded memory."""

import shutil
import tracemalloc
from contextlib import closing
from dataclasses import dataclass, replace
from unittest.mock import Mock

import lmdb
import pytest

import trimaran
from tests.lib.settings.sources import documented
from tests.lib.support.ordered.on_lmdb import Lmdb
from trimaran.disk import space
from trimaran.hooks.storage import StorageCorruptError, StorageError
from trimaran_support.ordered import folders, ordered_storage
from trimaran_testing.storage import batch_of, content_of, options_for, record

PLUGIN = ordered_storage("kv", "", Lmdb)


@pytest.fixture
def opened(tmp_path):
    return lambda: closing(PLUGIN.open_state(options_for(tmp_path)))


@pytest.mark.parametrize(("error", "is_damage"), [(lmdb.CorruptedError("page"), True), (lmdb.DiskError("full"), False)])
def test_only_the_declared_errors_count_as_damage(opened, monkeypatch, error, is_damage):
    with opened() as state:
        state.sync()
        monkeypatch.setattr(Lmdb, "write", Mock(side_effect=error))
        with pytest.raises(StorageError, match=r"kv-\w+: ") as raised:
            state.commit(batch_of([record(2)]))
    assert isinstance(raised.value, StorageCorruptError) == is_damage


@pytest.mark.parametrize("pointer", [b"", b"../other", b"\xff\0"])
def test_pointer_to_no_database_is_damage(opened, tmp_path, pointer):
    (tmp_path / f"kv-{'0' * 32}").mkdir()
    (tmp_path / "kv.current").write_bytes(pointer)
    with pytest.raises(StorageCorruptError, match=r"does not name a database.*: kv-0{32}"):
        opened()


def test_lost_pointer_is_reported_and_can_be_written_by_hand(opened, tmp_path):
    with opened() as state:
        state.commit(batch_of([record(2)]))
    [folder], log = tmp_path.glob("kv-*"), Mock()
    (tmp_path / "kv.current").unlink()
    PLUGIN.open_state(replace(options_for(tmp_path), log=log)).close()
    assert log.warning.call_args.kwargs["next_step"].endswith(folder.name)
    (tmp_path / "kv.current").write_text(f"{folder.name}\n")
    with opened() as state:
        assert state.revisions((0, 0), 9) == [record(2)]


def test_deleted_folder_fails_the_next_sync_and_the_next_start(opened, tmp_path):
    with opened() as state:
        state.sync()
        shutil.rmtree(*tmp_path.glob("kv-*"))
        with pytest.raises(StorageError, match="deleted or moved"):
            state.sync()
    with pytest.raises(StorageCorruptError, match="is missing or empty"):
        opened()


def test_size_follows_every_change_and_equals_a_recount(opened):
    with opened() as state:
        state.commit(batch_of([record(2, size=900)], {"lease": {b"a": b"." * 90, b"b" * 700: b"."}}))
        full = state.size().in_use
        state.commit(batch_of([record(3)], {"lease": {b"a": b".", b"b" * 700: None, b"c": None}}, [(2, 0), (9, 0)]))
        counted = state.size().in_use
        state.defragment()
        assert 0 < counted == state.size().in_use < full - 1500
    with opened() as state:
        assert state.size().in_use == counted


def test_replaced_folder_stays_until_its_last_view_closes(opened, tmp_path):
    with opened() as state:
        state.commit(batch_of([record(2)]))
        snapshot = state.snapshot()
        state.install({}, [])
        assert len(list(tmp_path.glob("kv-*"))) == 2
        assert (content_of(snapshot)[1], len(list(tmp_path.glob("kv-*")))) == ([record(2)], 1)


def test_first_write_deletes_only_its_own_leftovers(opened, tmp_path):
    leftover, users = tmp_path / f"kv-{'0' * 32}", tmp_path / "kv-notes"
    leftover.mkdir(), users.mkdir()
    with opened() as state:
        assert leftover.exists()
        state.sync()
    assert (leftover.exists(), users.exists()) == (False, True)


def test_no_write_follows_a_failed_switch(opened, monkeypatch):
    with opened() as state:
        state.commit(batch_of([record(2)]))
        with monkeypatch.context() as patched:
            patched.setattr(folders, "replace_file", Mock(side_effect=OSError("fsync failed")))
            with pytest.raises(StorageError, match="fsync failed"):
                state.defragment()
        with pytest.raises(StorageError, match="restart the member"):
            state.commit(batch_of([record(3)]))
    with opened() as state:
        assert state.revisions((0, 0), 9) == [record(2)]


def test_closed_state_refuses_calls_and_keeps_its_content(opened):
    with opened() as state:
        state.commit(batch_of([record(2)]))
    for call in (state.sync, state.defragment, state.snapshot, lambda: state.install({}, [])):
        with pytest.raises(StorageError, match="is closed"):
            call()
    with opened() as state:
        assert state.revisions((0, 0), 9) == [record(2)]


def test_no_folder_is_deleted_until_the_last_switch_is_durable(opened, tmp_path, monkeypatch):
    with opened() as state:
        state.sync()
    (previous := tmp_path / f"kv-{'0' * 32}").mkdir()
    monkeypatch.setattr(folders, "fsync_dir", Mock(side_effect=OSError("fsync failed")))
    with opened() as state, pytest.raises(StorageError, match="fsync failed"):
        state.sync()
    assert previous.exists()


def test_defragmentation_is_refused_on_a_nearly_full_disk(opened, monkeypatch):
    monkeypatch.setattr(space, "free_bytes", lambda _path: 1000)
    with opened() as state:
        state.commit(batch_of([record(2, size=5000)]))
        with pytest.raises(space.NoSpaceError):
            state.defragment()
        state.commit(batch_of([record(3)]))


def test_repair_takes_each_folder_whole(opened, tmp_path):
    with opened() as state:
        state.sync()
    assert {path for pattern in PLUGIN.state_files for path in tmp_path.glob(pattern)} == set(tmp_path.iterdir())


@pytest.mark.parametrize("damage", [None, "", ".*", "Corrupt|"])
def test_damage_must_not_match_every_error(damage):
    with pytest.raises(ValueError, match="errors that mean corruption"):
        ordered_storage("kv", "", type("Vague", (Lmdb,), {"damage": damage}))


def test_install_and_defragmentation_hold_only_a_small_part_in_memory(opened):
    with opened() as state:
        tracemalloc.start()
        try:
            state.install({}, (record(main, size=1 << 20) for main in range(2, 82)))
            state.defragment()
            assert tracemalloc.get_traced_memory()[1] < 30 << 20 < state.size().in_use / 2
        finally:
            tracemalloc.stop()


def test_store_that_is_set_aside_keeps_its_folder(tmp_path):
    def run(name, **settings):
        (tmp_path / "backup").mkdir(exist_ok=True)
        settings = settings or {"backup_url": tmp_path / "backup", "backup_restore": True}
        with trimaran.open_node_blocking(data_dir=tmp_path / name, storage=PLUGIN, **settings) as node:
            return node.increment("runs")

    assert [run("old"), run("new"), run("old")] == [1, 2, 3]
    [aside] = tmp_path.glob("old/set-aside/*")
    assert (len(list(aside.glob("kv-*/data.mdb"))), run(aside, backup_url=None)) == (1, 2)


def test_limit_for_keys_must_leave_room_for_a_digest():
    with pytest.raises(ValueError, match="at least 128"):
        ordered_storage("kv", "", type("Short", (Lmdb,), {"key_bytes_max": 64}))


def test_backend_gets_its_options_in_every_folder(tmp_path):
    @dataclass
    class Options:
        cache_mb: int = 1

    class Sized(Lmdb):
        def __init__(self, folder, options):
            seen.append(options)
            super().__init__(folder)

    plugin, seen = ordered_storage("sized", "", Sized, Options), []
    for _ in range(2):
        with trimaran.open_node_blocking(
            data_dir=tmp_path, storage=plugin, plugin_option=["storage.sized.cache_mb=64"]
        ) as node:
            node.put("k", b"v")
            node.maintenance.defragment()
    assert len(seen) >= 4
    assert all(each == Options(64) for each in seen)


@pytest.mark.parametrize(
    "damage", [lambda data: data[:47] + bytes([data[47] ^ 8]) + data[48:], lambda _: b""], ids=["header", "emptied"]
)
def test_example_on_sqlite_recognizes_damage(tmp_path, damage):
    example = {}
    exec(documented("storage.md"), example)
    plugin = example["trimaran_storage"]()
    with closing(plugin.open_state(options_for(tmp_path))) as state:
        state.commit(batch_of([record(2)]))
    [file] = tmp_path.glob("*/data.db")
    file.write_bytes(damage(file.read_bytes()))
    with pytest.raises(StorageCorruptError), closing(plugin.open_state(options_for(tmp_path))) as state:
        state.revisions((0, 0), 9)
