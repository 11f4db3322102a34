"""Behaviour of LMDB alone: a file's owner, a full map, readers that stay open, files that replace each other."""

from __future__ import annotations

import os
import resource
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import lmdb
import pytest

from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError
from trimaran.mvcc.revision import Revision
from trimaran_lmdb import LmdbLog, LmdbState
from trimaran_lmdb.file import LmdbFile
from trimaran_lmdb.records import KEY_BYTES_MAX, pair_key, prefix_of, sealed, unsealed
from trimaran_testing.forked import forked
from trimaran_testing.storage import batch_of, content_of, entry, record, run_of

MIB = 1 << 20


def filled(folder: Path, records: int = 400) -> Path:
    state = LmdbState(folder)
    state.commit(batch_of([record(main, size=500) for main in range(2, records)], {"b": {b"k": b"v"}}))
    state.close()
    return folder / "state-1.mdb"


def edited(path: Path, table: bytes | None, key: bytes, value: bytes) -> None:
    """Change a value as a user could with LMDB's own tools."""
    with lmdb.open(str(path), subdir=False, max_dbs=4) as env:
        handle = env.open_db(table) if table else None
        with env.begin(write=True) as txn:
            txn.put(key, value, db=handle)


def names(folder: Path) -> list[str]:
    return sorted(os.listdir(folder))


# --- a file's owner


def test_a_file_of_another_program_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "state-1.mdb"
    with lmdb.open(str(path), subdir=False, max_dbs=1) as env, env.begin(write=True) as txn:
        txn.put(b"theirs", b"x")
    before = path.read_bytes()
    with pytest.raises(StorageForeignError, match=r"state-1\.mdb is not a trimaran state"):
        LmdbState(tmp_path)
    assert path.read_bytes() == before


def test_a_non_lmdb_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "log-1.mdb").write_bytes(b"SQLite format 3\0" * 1000)
    with pytest.raises(StorageForeignError, match=r"log-1\.mdb is not an LMDB file"):
        LmdbLog(tmp_path)


def test_a_state_file_in_place_of_a_log_is_refused(tmp_path: Path) -> None:
    filled(tmp_path).rename(tmp_path / "log-1.mdb")
    with pytest.raises(StorageForeignError, match="is not a trimaran log"):
        LmdbLog(tmp_path)


def test_a_file_of_a_newer_release_is_refused(tmp_path: Path) -> None:
    path = filled(tmp_path)
    edited(path, None, b"trimaran", b"state 99")
    with pytest.raises(StorageForeignError, match="has format 99; this plugin supports up to 1: use the newer release"):
        LmdbState(tmp_path)


# --- damage


def test_a_corrupt_page_is_detected_before_lmdb_follows_it(tmp_path: Path) -> None:
    """LMDB does not check what it reads; any of these damages could crash the process."""
    path = filled(tmp_path)
    whole = path.read_bytes()
    chance = Random(5)
    refused = 0
    for _ in range(60):
        damaged = bytearray(whole)
        at = chance.randrange(8192, len(whole))
        damaged[at : at + 8] = chance.randbytes(8)
        path.write_bytes(damaged)
        with forked(lambda tell: read_all(tmp_path, tell)) as child:
            reported = child.rest()
            assert child.wait() == 0, f"damage at {at} ended the process"
        refused += reported[0].startswith("refused")
    assert refused > 30  # the other damages are in empty pages, or change no value


def read_all(folder: Path, tell: Any) -> None:
    try:
        state = LmdbState(folder)
        content_of_short_reads(state)
        state.close()
    except StorageCorruptError as error:
        tell(f"refused {str(error)[:100]!r}")
    else:
        tell("read")


def content_of_short_reads(state: LmdbState) -> None:
    assert len(state.revisions((0, 0), 1 << 20)) == 398
    assert state.scan("b") == [(b"k", b"v")]


def test_a_modified_value_fails_its_checksum(tmp_path: Path) -> None:
    path = filled(tmp_path)
    edited(path, b"pairs", pair_key(prefix_of("b"), b"k"), sealed(b"another key", b"v"))
    state = LmdbState(tmp_path)
    with pytest.raises(StorageCorruptError, match=r"state-1\.mdb: .*checksum mismatch"):
        state.get("b", b"k")
    snapshot = state.snapshot()
    with pytest.raises(StorageCorruptError, match="checksum"):
        list(snapshot.scan("b"))
    snapshot.close()
    state.close()


def test_a_log_with_an_entry_missing_is_refused(tmp_path: Path) -> None:
    log = LmdbLog(tmp_path)
    log.append(run_of(1, 5), None)
    log.close()
    with lmdb.open(str(tmp_path / "log-1.mdb"), subdir=False, max_dbs=4) as env, env.begin(write=True) as txn:
        txn.delete((3).to_bytes(8, "big"), db=env.open_db(b"entries", txn))
    with pytest.raises(StorageCorruptError, match="entry 3 is missing; the next entry is 4"):
        LmdbLog(tmp_path).load()


def test_a_checksum_covers_the_key_too() -> None:
    stored = sealed(b"key", b"value")
    assert unsealed(b"key", stored) == b"value"
    for key, value in ((b"kez", stored), (b"key", stored[:-1]), (b"key", b""), (b"key", stored + b"\0")):
        with pytest.raises(ValueError, match="checksum"):
            unsealed(key, value)


# --- maps and limits


def test_a_full_map_is_an_error_that_names_its_option(tmp_path: Path) -> None:
    state = LmdbState(tmp_path, map_bytes=MIB)

    def fill_up() -> None:
        for main in range(2, 10_000):
            state.commit(batch_of([record(main, size=4000)]))

    with pytest.raises(StorageError, match=r"state-1\.mdb has reached its maximum of 1048576 bytes.*raise map_bytes"):
        fill_up()
    with pytest.raises(StorageError, match="rejects further writes"):
        state.commit(batch_of([record(20_000)]))
    committed = len(state.revisions((0, 0), 10_000))
    state.close()
    state = LmdbState(tmp_path, map_bytes=8 * MIB)
    assert len(state.revisions((0, 0), 10_000)) == committed > 100
    state.commit(batch_of([record(20_000)]))
    state.close()


def test_too_little_address_space_is_an_error_that_names_its_option(tmp_path: Path) -> None:
    filled(tmp_path)

    def work(tell: Any) -> None:
        _, hard = resource.getrlimit(resource.RLIMIT_AS)
        resource.setrlimit(resource.RLIMIT_AS, (8 << 30, hard))
        try:
            LmdbState(tmp_path)
        except StorageError as error:
            tell(str(error))

    with forked(work) as child:
        [reported] = child.rest()
    assert "bytes of address space needed; lower map_bytes" in reported


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"map_bytes": 5}, "map_bytes is 5; it must be at least 1048576"),
        ({"map_bytes": "1G"}, "map_bytes is '1G'"),
        ({"snapshot_growth_bytes": -1}, "snapshot_growth_bytes is -1"),
        ({"verify_bytes_max": 1.5}, "verify_bytes_max is 1.5"),
        ({"mapsize": 1}, "has no option mapsize"),
    ],
)
def test_invalid_options_are_refused_by_name(values: dict[str, Any], said: str) -> None:
    with pytest.raises(PluginError, match=said):
        make_options(Plugins().storage("lmdb"), values)


# --- readers that stay open


def test_a_snapshot_that_stays_open_does_not_grow_the_file_without_bound(tmp_path: Path) -> None:
    state = LmdbState(tmp_path, snapshot_growth_bytes=2 * MIB)
    state.commit(batch_of([record(main, size=1000) for main in range(2, 1000)]))
    at_first = state.size()
    snapshot = state.snapshot()
    reading = snapshot.revisions()
    assert next(reading) == record(2, size=1000)
    for n in range(400):
        state.commit(batch_of(pairs={"b": {b"%d" % (n % 8): bytes([n % 256]) * 50_000}}))
    bound = at_first.total + max(2 * MIB, at_first.in_use) + MIB
    assert state.size().total < bound, "the file kept growing"
    with pytest.raises(StorageError, match=r"a snapshot was aborted because the file grew to .*take another"):
        list(reading)
    snapshot.close()
    assert len(content_of(state.snapshot())[1]) == 998
    state.close()


def test_space_is_reused_once_a_snapshot_is_closed(tmp_path: Path) -> None:
    state = LmdbState(tmp_path)

    def rewrite(times: int) -> int:
        for n in range(times):
            state.commit(batch_of(pairs={"b": {b"%d" % (n % 4): bytes([n % 256]) * 100_000}}))
        return state.size().total

    snapshot = state.snapshot()
    grown = rewrite(40)
    snapshot.close()
    assert rewrite(200) <= grown + 2 * MIB
    state.close()


def test_a_snapshot_is_read_while_another_thread_commits_and_is_ended(tmp_path: Path) -> None:
    """The writer ends the reader's transaction between two of its pages, never within one."""
    state = LmdbState(tmp_path, snapshot_growth_bytes=MIB)
    state.commit(batch_of([record(main, size=200) for main in range(2, 4000)]))
    outcomes: list[str] = []
    over = threading.Event()

    def read() -> None:
        while not over.is_set():
            snapshot = state.snapshot()
            try:
                outcomes.append(f"{len(list(snapshot.revisions()))} records")
            except StorageError as error:
                outcomes.append(str(error))
            finally:
                snapshot.close()

    reader = threading.Thread(target=read)
    reader.start()
    for n in range(150):
        state.commit(batch_of(pairs={"b": {b"%d" % (n % 3): bytes([n % 256]) * 200_000}}))
    over.set()
    reader.join()
    assert outcomes
    assert all(outcome == "3998 records" or "take another" in outcome for outcome in outcomes), outcomes
    state.close()


def test_readers_of_a_killed_process_pin_no_pages(tmp_path: Path) -> None:
    def work(tell: Any) -> None:
        state = LmdbState(tmp_path)
        state.commit(batch_of([record(2)], {"b": {b"k": bytes(1000)}}))
        snapshot = state.snapshot()
        tell("open")
        threading.Event().wait()
        snapshot.close()

    with forked(work) as child:
        assert child.read_line() == "open"
        child.kill()
    state = LmdbState(tmp_path)
    for n in range(300):
        state.commit(batch_of(pairs={"b": {b"k": bytes([n % 256]) * 100_000}}))
    assert state.size().total < 3 * MIB
    state.close()


# --- files that replace each other


def test_defragmentation_replaces_the_file(tmp_path: Path) -> None:
    state = LmdbState(tmp_path)
    state.commit(batch_of([record(2)]))
    assert names(tmp_path) == ["state-1.mdb", "state-1.mdb-lock"]
    state.defragment()
    assert names(tmp_path) == ["state-2.mdb", "state-2.mdb-lock"]
    assert (tmp_path / "state-2.mdb").stat().st_mode & 0o777 == 0o600
    state.close()


@pytest.mark.parametrize(("step", "value"), [("writable", b"new"), ("hold", b"old")])
def test_the_file_may_be_replaced_after_any_step_of_taking_a_snapshot(
    step: str, value: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = LmdbState(tmp_path)
    state.install({"b": [(b"k", b"old")]}, [])
    original = getattr(LmdbFile, step)

    def replaced_meanwhile(file: LmdbFile) -> Any:
        opened = original(file)
        monkeypatch.undo()
        state.install({"b": [(b"k", b"new")]}, [])
        return opened

    monkeypatch.setattr(LmdbFile, step, replaced_meanwhile)
    assert content_of(state.snapshot()) == ({"b": [(b"k", value)]}, [])
    state.close()


def test_leftovers_of_a_crashed_replacement_are_removed_by_the_first_write(tmp_path: Path) -> None:
    """The newest complete file is used: the crash came either after its name was durable, or before it had a name."""
    filled(tmp_path)
    state = LmdbState(tmp_path)
    state.install({"b": [(b"k", b"newer")]}, [record(7)])
    state.close()
    (tmp_path / "other").mkdir()
    filled(tmp_path / "other")
    (tmp_path / "other" / "state-1.mdb").rename(tmp_path / "state-1.mdb")
    (tmp_path / "state-3.mdb.new").write_bytes(b"half")
    (tmp_path / "state-3.mdb.new-lock").write_bytes(b"")
    state = LmdbState(tmp_path)
    assert state.get("b", b"k") == b"newer"
    assert "state-1.mdb" in names(tmp_path)
    state.commit(batch_of([record(8)]))
    assert names(tmp_path) == ["other", "state-2.mdb", "state-2.mdb-lock"]
    state.close()


def test_defragmentation_on_a_full_disk_leaves_the_store_unchanged(tmp_path: Path) -> None:
    filled(tmp_path)

    def work(tell: Any) -> None:
        state = LmdbState(tmp_path)
        state.sync()
        _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (20_000, hard))
        try:
            state.defragment()
        except StorageError as error:
            tell(str(error))
        resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))
        state.commit(batch_of([record(1000)]))
        tell(f"{len(content_of(state.snapshot())[1])} {names(tmp_path)}")
        state.close()

    with forked(work) as child:
        error, after = child.rest()
    assert "state-2.mdb.new" in error
    assert after == "399 ['state-1.mdb', 'state-1.mdb-lock']"


def test_a_failed_sync_of_the_new_name_is_final(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The next start may use the new file, and would lose whatever was still written to the old one."""

    def fail(_folder: Path) -> None:
        raise OSError("Input/output error")

    state = LmdbState(tmp_path)
    state.commit(batch_of([record(2)]))
    before = content_of(state.snapshot())
    with monkeypatch.context() as patch:
        patch.setattr("trimaran_lmdb.file.fsync_dir", fail)
        with pytest.raises(StorageError, match="Input/output error"):
            state.defragment()
    with pytest.raises(StorageError, match="rejects further writes"):
        state.commit(batch_of([record(3)]))
    state.close()
    state = LmdbState(tmp_path)
    with monkeypatch.context() as patch:  # the new name is still not durable
        patch.setattr("trimaran_lmdb.file.fsync_dir", fail)
        with pytest.raises(StorageError, match="Input/output error"):
            state.commit(batch_of([record(3)]))
    state.close()
    state = LmdbState(tmp_path)
    assert content_of(state.snapshot()) == before
    state.close()


def test_a_failed_append_is_final(tmp_path: Path) -> None:
    log = LmdbLog(tmp_path, map_bytes=MIB)
    with pytest.raises(StorageError, match="map_bytes"):
        log.append([entry(1, data=bytes(2 * MIB))], None)
    with pytest.raises(StorageError, match="rejects further writes: restart the member"):
        log.append([entry(1)], None)
    log.close()


# --- keys


@pytest.fixture
def state(tmp_path: Path) -> Iterator[LmdbState]:
    store = LmdbState(tmp_path)
    yield store
    store.close()


def test_keys_around_lmdbs_size_limit_are_all_kept(state: LmdbState) -> None:
    keys = [b"k" * size for size in range(KEY_BYTES_MAX - 60, KEY_BYTES_MAX + 60)]
    state.commit(batch_of(pairs={"bucket": {key: b"%d" % len(key) for key in keys}}))
    assert state.scan("bucket") == [(key, b"%d" % len(key)) for key in keys]
    assert all(len(pair_key(prefix_of("bucket"), key)) <= KEY_BYTES_MAX for key in keys)


def test_a_key_is_stored_once_if_the_wire_form_contains_it(state: LmdbState) -> None:
    with_key = Revision(2, 0, b"key" * 500, 2, 1, 0, False, b"\x0a" + b"key" * 500)
    without = Revision(3, 0, b"other", 3, 1, -1, True, b"no such word")
    state.commit(batch_of([with_key, without]))
    assert state.revisions((0, 0), 5) == [with_key, without]
