"""SQLite's files: their owner, their contents after a crash or on a full disk, and their views for human readers."""

from __future__ import annotations

import ast
import os
import re
import shutil
import sqlite3
import struct
import subprocess
import sys
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

import trimaran_sqlite.database as database
from trimaran.api import messages as pb
from trimaran.api.wire import encode_kv, encode_tombstone
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageForeignError
from trimaran.mvcc.revision import Revision
from trimaran.raft import HardState
from trimaran_sqlite import SqliteLog, SqliteState
from trimaran_sqlite.schema import MAIN_MAX, SUB_MAX
from trimaran_testing.storage import batch_of, content_of, entry, record, run_of


def file_contents(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}


# The owner of a file


@pytest.mark.parametrize("store", [SqliteState, SqliteLog])
def test_an_outdated_sqlite_is_refused_and_creates_no_file(
    store: Callable[[Path], object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RHEL 8 has SQLite 3.26, where a generated column is a syntax error."""
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 30, 1))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.30.1")
    with pytest.raises(StorageError, match=r"has SQLite 3\.30\.1, but 3\.31 or newer is required: install"):
        store(tmp_path / "a.db")
    assert not list(tmp_path.iterdir())


def test_every_statement_works_on_the_oldest_supported_sqlite() -> None:
    """Newer SQL, with its first release: iif 3.32, sqlite_schema 3.33, RETURNING and upserts without a target 3.35,
    STRICT 3.37, DISTINCT FROM 3.39.
    """
    newer = re.compile(
        r"\biif\(|sqlite_schema|RETURNING|CONFLICT DO UPDATE|\) STRICT|DISTINCT FROM|MATERIALIZED|unixepoch|->"
    )
    for file in Path(database.__file__).parent.glob("*.py"):
        statements = [node.value for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, ast.Constant)]
        assert not [text for text in statements if isinstance(text, str) and newer.search(text)], file.name


def test_files_are_private(tmp_path: Path) -> None:
    """All files have mode 0600, also the WAL and its index."""
    state, log = SqliteState(tmp_path / "state.db"), SqliteLog(tmp_path / "log.db")
    state.commit(batch_of([record(2)]))
    log.load()
    log.append(run_of(1, 1), None)
    modes = {file.name: file.stat().st_mode & 0o777 for file in tmp_path.iterdir()}
    assert modes.pop("log-writes") == 0o600
    assert modes == {f"{name}.db{part}": 0o600 for name in ("state", "log") for part in ("", "-wal", "-shm")}
    state.close()
    log.close()


# Crashes and full disks


def copied(path: Path, to: Path) -> Path:
    """The directory after a crash: the WAL's index was only in memory, so it is lost."""
    shutil.rmtree(to, ignore_errors=True)
    shutil.copytree(path, to, ignore=shutil.ignore_patterns("*-shm"))
    return to / "state.db"


def test_a_crash_between_any_two_batches_keeps_all_of_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A process that dies loses nothing that it wrote, also if checkpoints ran in between."""
    monkeypatch.setattr(database, "_CHECKPOINT_BYTES", 200_000)
    (tmp_path / "live").mkdir()
    store = SqliteState(tmp_path / "live" / "state.db")
    for main in range(2, 40):
        changed: dict[bytes, bytes | None] = {b"applied": b"%d" % main}
        store.commit(batch_of([record(main, 0), record(main, 1)], {"meta": changed}))
        crashed = SqliteState(copied(tmp_path / "live", tmp_path / "copy"))
        pairs, records = content_of(crashed.snapshot())
        crashed.close()
        assert pairs == {"meta": [(b"applied", b"%d" % main)]}
        assert len(records) == 2 * (main - 1)
    store.close()


def test_a_wal_that_ends_anywhere_gives_a_prefix_of_the_batches(tmp_path: Path) -> None:
    """The changes of a batch and its applied index survive together or not at all."""
    (tmp_path / "live").mkdir()
    store = SqliteState(tmp_path / "live" / "state.db")
    ends = []
    for main in range(2, 12):
        changed: dict[bytes, bytes | None] = {b"applied": b"%d" % main}
        store.commit(batch_of([record(main, sub, size=900) for sub in range(3)], {"meta": changed}))
        ends.append((tmp_path / "live" / "state.db-wal").stat().st_size)
    seen = set()
    for size in [32, *range(0, ends[-1], 1511), *ends, *(end - 1 for end in ends)]:  # 32: a header without frames
        path = copied(tmp_path / "live", tmp_path / "copy")
        os.truncate(f"{path}-wal", size)
        crashed = SqliteState(path)
        pairs, records = content_of(crashed.snapshot())
        crashed.close()
        batches = sum(end <= size for end in ends)
        assert len(records) == 3 * batches
        assert pairs == ({"meta": [(b"applied", b"%d" % (batches + 1))]} if batches else {})
        seen.add(batches)
    assert seen == set(range(11))
    store.close()


def test_a_full_disk_writes_no_partial_batch_and_fails_the_store(tmp_path: Path) -> None:
    store = SqliteState(tmp_path / "state.db")
    store.commit(batch_of([record(2)], {"b": {b"k": b"old"}}))
    assert store._writer is not None
    pages = store._writer.connection.execute("PRAGMA page_count").fetchone()[0]
    store._writer.connection.execute(f"PRAGMA max_page_count = {pages + 5}")
    before = content_of(store.snapshot())
    with pytest.raises(StorageError, match="full"):
        store.commit(batch_of([record(3), record(4, size=100_000)], {"b": {b"k": b"new"}}))
    store._writer.connection.execute("PRAGMA max_page_count = 1000000")
    refused: list[Callable[[], None]] = [lambda: store.commit(batch_of([record(3)])), store.sync, store.defragment]
    for call in refused:
        with pytest.raises(StorageError, match="rejects further writes"):
            call()
    assert content_of(store.snapshot()) == before
    store.close()


def test_a_failed_sync_fails_the_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A second fsync would succeed, although the data is lost."""
    store = SqliteState(tmp_path / "state.db")
    calls = []

    def failing(fd: int) -> None:
        calls.append(fd)
        raise OSError(5, "Input/output error")

    monkeypatch.setattr("os.fdatasync", failing)
    for _ in range(2):
        with pytest.raises(StorageError, match="Input/output error"):
            store.sync()
    assert len(calls) == 1
    with pytest.raises(StorageError, match="Input/output error"):
        store.commit(batch_of([record(2)]))
    store.close()


def test_the_data_per_sync_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A long sync would delay the log's syncs, so committed data is written to the disk in small parts."""
    fdatasync, synced_at, written = os.fdatasync, [0], 0

    def synced(fd: int) -> None:
        synced_at.append(written)
        fdatasync(fd)

    monkeypatch.setattr("os.fdatasync", synced)
    monkeypatch.setattr(database, "_CHECKPOINT_BYTES", 1 << 30)  # a checkpoint syncs inside SQLite, unseen here
    store = SqliteState(tmp_path / "state.db")
    for main in range(2, 42):
        written += 100_000
        store.commit(batch_of([record(main, size=100_000)]))
    steps = [after - before for before, after in pairwise(synced_at)]
    assert written - synced_at[-1] < 1 << 20
    assert max(steps) <= (1 << 20) + 100_000
    store.close()


def test_the_wal_restarts_when_it_is_long_enough(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An open snapshot prevents this; once it is closed, the file is shortened."""
    monkeypatch.setattr(database, "_CHECKPOINT_BYTES", 500_000)
    monkeypatch.setattr(database, "_WAL_BYTES_KEPT", 2_000_000)
    store = SqliteState(tmp_path / "state.db")
    wal = tmp_path / "state.db-wal"

    def commit_some(first: int) -> None:
        for main in range(first, first + 100):
            store.commit(batch_of([record(main, sub, size=1000) for sub in range(30)]))

    commit_some(2)
    assert wal.stat().st_size < 2_000_000
    snapshot = store.snapshot()
    commit_some(1000)
    assert wal.stat().st_size > 3_000_000
    snapshot.close()
    commit_some(2000)
    assert wal.stat().st_size <= 2_000_000
    store.close()


def test_a_revision_past_the_limits_is_refused_atomically(tmp_path: Path) -> None:
    """schema.py: a record's position is one integer of 63 bits."""
    store = SqliteState(tmp_path / "state.db")
    last = record(MAIN_MAX, SUB_MAX)
    store.commit(batch_of([last]))
    assert store.revisions((0, 0), 10) == [last]
    assert store.revisions((MAIN_MAX, SUB_MAX + 1), 10) == []
    assert store.revision(MAIN_MAX, SUB_MAX) == last.wire
    assert store.revision(MAIN_MAX + 1, 0) is store.revision(0, SUB_MAX + 1) is None
    for bad in (record(MAIN_MAX + 1, 0), record(3, SUB_MAX + 1)):
        with pytest.raises(StorageError, match="exceeds SQLite's maximum"):
            store.commit(batch_of([record(2), bad]))
    assert store.revision(2, 0) is None
    store.close()


def test_a_log_with_a_gap_is_corrupt(tmp_path: Path) -> None:
    log = SqliteLog(tmp_path / "log.db")
    log.load()
    log.append(run_of(1, 9), None)
    log.close()
    other = sqlite3.connect(tmp_path / "log.db")
    other.execute("DELETE FROM entries WHERE log_index = 4")
    other.commit()
    other.close()
    damaged = SqliteLog(tmp_path / "log.db")
    with pytest.raises(StorageCorruptError, match="entry 4 is missing"):
        damaged.load()
    damaged.close()


def test_a_loaded_log_is_rewritten_and_synced_unchanged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A process killed between a commit's write and its sync leaves entries that are readable, but not durable.
    After a failed fsync a second one does nothing, so the bytes are written once more.
    """
    (tmp_path / "live").mkdir()
    log = SqliteLog(tmp_path / "live" / "log.db")
    log.load()
    log.append([entry(1, data=bytes(3 << 20))], HardState(1, 1, 1))
    copied(tmp_path / "live", tmp_path / "copy")
    log.close()
    before = file_contents(tmp_path / "copy")
    calls: list[tuple[str, int]] = []
    pwrite, fdatasync = os.pwrite, os.fdatasync

    def written(fd: int, data: bytes, offset: int) -> int:
        count = pwrite(fd, data[: 1 << 16], offset)
        calls.append(("pwrite", count))
        return count

    def synced(fd: int) -> None:
        calls.append(("fdatasync", 0))
        fdatasync(fd)

    monkeypatch.setattr("os.pwrite", written)
    monkeypatch.setattr("os.fdatasync", synced)
    again = SqliteLog(tmp_path / "copy" / "log.db")
    assert [each.index for each in again.load().entries] == [1]
    again.close()
    assert sum(count for _, count in calls) == len(before["log.db-wal"])
    assert calls[-1] == ("fdatasync", 0)
    assert file_contents(tmp_path / "copy") == before

    def failing(fd: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr("os.fdatasync", failing)
    with pytest.raises(StorageError, match="Input/output error while syncing the WAL"):
        SqliteLog(tmp_path / "copy" / "log.db").load()


@pytest.mark.parametrize(
    ("statement", "told"),
    [
        ("DELETE FROM promises", "invalid Raft hard state in the promises table: None"),
        ("UPDATE promises SET vote = 'x'", "invalid Raft hard state in the promises table"),
        ("UPDATE entries SET kind = 99 WHERE log_index = 4", "entry 4 is invalid: term 1, kind 99"),
        ("UPDATE entries SET data = 'text' WHERE log_index = 4", "entry 4 is invalid"),
        ("UPDATE entries SET term = 'x' WHERE log_index = 4", "entry 4 is invalid: term 'x'"),
    ],
)
def test_a_modified_log_is_reported_corrupt_with_its_location(tmp_path: Path, statement: str, told: str) -> None:
    log = SqliteLog(tmp_path / "log.db")
    log.load()
    log.append(run_of(1, 9), None)
    log.close()
    with sqlite3.connect(tmp_path / "log.db") as other:
        other.execute(statement)
    other.close()
    damaged = SqliteLog(tmp_path / "log.db")
    with pytest.raises(StorageCorruptError, match=f"log.db: .*{told}"):
        damaged.load()
    damaged.close()


# Reading the files after a crash, without changing them


def crashed_state(tmp_path: Path) -> Path:
    """A state store's files after its process was killed, with the index of the WAL."""
    (tmp_path / "live").mkdir()
    store = SqliteState(tmp_path / "live" / "state.db")
    for main in range(2, 6):
        store.commit(batch_of([record(main)], {"meta": {b"applied": b"%d" % main}}))
    shutil.copytree(tmp_path / "live", tmp_path / "crashed")
    store.close()
    return tmp_path / "crashed" / "state.db"


def seen(store: SqliteState) -> tuple[list[int], list[tuple[bytes, bytes]]]:
    return [each.main for each in store.revisions((0, 0), 100)], list(store.scan("meta"))


@pytest.mark.parametrize("index", ["kept", "gone", "garbage"])
def test_a_wal_is_read_without_being_recovered_or_checkpointed(tmp_path: Path, index: str) -> None:
    path = crashed_state(tmp_path)
    shm = path.with_name("state.db-shm")
    if index == "gone":
        shm.unlink()
    elif index == "garbage":
        shm.write_bytes(b"\xa5" * 32768)
    before = file_contents(path.parent)
    store = SqliteState(path)
    assert seen(store) == ([2, 3, 4, 5], [(b"applied", b"5")])
    assert store.size().total > 0
    store.close()
    assert file_contents(path.parent) == before
    store = SqliteState(path)
    store.commit(batch_of([record(6)], {"meta": {b"applied": b"6"}}))
    assert seen(store) == ([2, 3, 4, 5, 6], [(b"applied", b"6")])
    store.close()
    assert sorted(file_contents(path.parent)) == ["state.db"]


def test_a_reader_in_another_process_does_not_block_a_start_after_a_crash(tmp_path: Path) -> None:
    """For example Datasette, which has the file of a killed member open, and with it the WAL's index."""
    path = crashed_state(tmp_path)
    code = (
        "import sqlite3, sys; c = sqlite3.connect(f'file:{sys.argv[1]}?mode=ro', uri=True, isolation_level=None); "
        "c.execute('BEGIN'); print(c.execute('SELECT count(*) FROM revisions').fetchone()[0], flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code, str(path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as reader:
        assert reader.stdout is not None
        assert reader.stdout.readline() == "4\n"
        store = SqliteState(path)
        assert seen(store) == ([2, 3, 4, 5], [(b"applied", b"5")])
        store.commit(batch_of([record(6)]))
        store.close()
        reader.communicate("")
    again = SqliteState(path)
    assert seen(again)[0] == [2, 3, 4, 5, 6]
    again.close()


def test_a_wal_without_its_file_is_refused_and_kept(tmp_path: Path) -> None:
    path = crashed_state(tmp_path)
    path.unlink()
    before = file_contents(path.parent)
    with pytest.raises(StorageCorruptError, match="is missing, but its -wal exists"):
        SqliteState(path)
    assert file_contents(path.parent) == before


def test_a_store_that_failed_to_open_rejects_writes(tmp_path: Path) -> None:
    store = SqliteState(tmp_path / "gone" / "state.db")
    for reported in ("unable to open|No such file", "could not be opened for writing"):
        with pytest.raises(StorageError, match=reported):
            store.sync()
    with pytest.raises(StorageError):
        store.get("meta", b"applied")
    store.close()


# The views for human readers


def shown(path: Path, sql: str) -> list[tuple[object, ...]]:
    reader = sqlite3.connect(path)
    try:
        return reader.execute(sql).fetchall()
    finally:
        reader.close()


def put(
    main: int, key: bytes, value: bytes, *, version: int = 1, created: int | None = None, lease: int = 0
) -> Revision:
    created = main if created is None else created
    return Revision(main, 0, key, created, version, lease, False, encode_kv(key, created, main, version, value, lease))


def test_history_view_numbers_the_changes_of_a_transaction(tmp_path: Path) -> None:
    store = SqliteState(tmp_path / "state.db")
    store.commit(batch_of([record(2, 0), record(3, 0), record(3, 1), record(4, 0)]))
    query = "SELECT main, sub FROM history WHERE main > 2 AND main <= 3"
    assert shown(tmp_path / "state.db", query) == [(3, 0), (3, 1)]
    store.close()


def test_views_show_history_current_keys_and_leases(tmp_path: Path) -> None:
    store = SqliteState(tmp_path / "state.db")
    gone = Revision(5, 0, b"b", 0, 0, 0, True, encode_tombstone(b"b"))
    store.commit(
        batch_of([put(2, b"a", b"1"), put(3, b"b", b"2", lease=16), put(4, b"a", b"", version=2, created=2), gone])
    )
    store.commit(batch_of([put(6, b"\xff", b"3", lease=-1), put(7, b"c", b"4", lease=16)]))
    path = tmp_path / "state.db"
    assert shown(path, "SELECT main, change, key, value, version, lease FROM history") == [
        (2, "create", "a", "1", 1, None),
        (3, "create", "b", "2", 1, "0000000000000010"),
        (4, "put", "a", "", 2, None),
        (5, "delete", "b", "", 0, None),
        (6, "create", b"\xff", "3", 1, "ffffffffffffffff"),
        (7, "create", "c", "4", 1, "0000000000000010"),
    ]
    assert shown(path, "SELECT key, value, create_revision, mod_revision, version FROM current") == [
        ("a", "", 2, 4, 2),
        ("c", "4", 7, 7, 1),
        (b"\xff", "3", 6, 6, 1),
    ]
    leases: dict[bytes, bytes | None] = {
        bytes(7) + b"\x10": struct.pack(">qq", 60, 0),
        b"\xff" * 8: struct.pack(">qq", 9_000_000_000, 31),
        bytes(7) + b"\x11": struct.pack(">qq", 5, 0),
    }
    meta: dict[bytes, bytes | None] = {
        b"cluster_id": b"\xcd\xf8\x18\x19\x4e\x3a\x8c\x32",
        b"applied": struct.pack(">QQ", 1 << 40, 3),
    }
    store.commit(batch_of([], {"leases": leases, "meta": meta}))
    assert shown(path, "SELECT lease, granted_ttl_s, checkpointed_ttl_s, keys, first_key FROM leases") == [
        ("0000000000000010", 60, None, 1, "c"),
        ("0000000000000011", 5, None, 0, None),
        ("ffffffffffffffff", 9_000_000_000, 31, 1, b"\xff"),
    ]
    asked = "SELECT cluster_id, revision, compact_revision, applied_index, applied_term FROM meta"
    assert shown(path, asked) == [("cdf818194e3a8c32", 7, None, 1 << 40, 3)]
    store.commit(batch_of([], {"meta": {b"scheduledCompactRev": struct.pack(">QcQ", 9, b"_", 0)}}))
    assert shown(path, asked) == [("cdf818194e3a8c32", 9, 9, 1 << 40, 3)]
    store.close()


def test_the_members_view_decodes_their_messages(tmp_path: Path) -> None:
    store = SqliteState(tmp_path / "state.db")
    members = [
        pb.Member(ID=0x8E9E05C52164694D, name="ada", peerURLs=["http://a:1", "http://b:2"], clientURLs=["http://c:3"]),
        pb.Member(ID=1, peerURLs=["http://" + "x" * 300], isLearner=True),
        pb.Member(ID=2, name="grüße", clientURLs=["u" * 127, "v" * 128]),
    ]
    pairs: dict[bytes, bytes | None] = {m.ID.to_bytes(8, "big"): m.SerializeToString() for m in members}
    store.commit(batch_of([], {"members": pairs}))
    assert shown(tmp_path / "state.db", "SELECT id, name, peer_urls, client_urls, learner FROM members") == [
        ("0000000000000001", None, "http://" + "x" * 300, None, 1),
        ("0000000000000002", "grüße", None, "u" * 127 + "," + "v" * 128, 0),
        ("8e9e05c52164694d", "ada", "http://a:1,http://b:2", "http://c:3", 0),
    ]
    store.commit(batch_of([], {"members": {bytes(8): b"\xff\xff", b"\1" * 8: b"\x12"}}))
    assert len(shown(tmp_path / "state.db", "SELECT * FROM members")) == 5
    store.close()


_numbers = st.integers(1, MAIN_MAX) | st.sampled_from([1, 127, 128, 16383, 16384, 1 << 21, 1 << 28, 1 << 35])
_leases = st.integers(-(1 << 63), (1 << 63) - 1) | st.sampled_from([0, 1, -1])
_values = st.binary(max_size=300) | st.sampled_from([1, 127, 128, 129, 16383, 16384, 70_000, 2_097_151, 2_097_152]).map(
    bytes
)


@pytest.fixture(scope="module")
def one_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("views") / "state.db"
    SqliteState(path).close()
    return path


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(_numbers, _numbers, _numbers, st.binary(min_size=1, max_size=200), _values, _leases)
@example(1, 1, 1, b"k" * 128, b"", 0)
@example(1, 1, 1, b"k" * 127, "déjà".encode(), 5)
@example(1, 1, 1, b"k", b"\xc3", 5)
@example(1, 1, 1, b"k", b"\x85" + b"a" * 1500, 5)
@example(1, 1, 1, b"k", b"a" * 1500 + b"\x85", 5)
@example(1, 1, 1, b"k", b"a" * 1500 + b"\xff", 5)
@example(1, 1, 1, b"k", b"a" * 1500 + b"\x01", 5)
@example(1, 1, 1, b"k", "é".encode() * 700, 5)
@example(1, 1, 1, b"k\0", b"a\0b", 5)
def test_the_value_is_extracted_from_the_record_exactly(
    one_store: Path, main: int, created: int, version: int, key: bytes, value: bytes, lease: int
) -> None:
    store = SqliteState(one_store)
    store.install({}, [put(main, key, value, version=version, created=created, lease=lease)])
    store.close()
    ((shown_key, shown_value, shown_blob, kind),) = shown(
        one_store, "SELECT key, value, CAST(value AS BLOB), typeof(value) FROM history"
    )
    assert shown_blob == value
    assert shown_key in (key, key.decode(errors="replace"))
    assert kind == expected_kind(value)
    assert shown_value == (value.decode() if kind == "text" else value)


def expected_kind(value: bytes) -> str:
    """Text if the value is UTF-8 without NUL; a long value only if it is ASCII."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return "blob"
    if text.isascii() and "\0" not in text:
        return "text"
    # SQLite treats these two characters as invalid, like broken UTF-8.
    odd = "\0" in text or "\ufffe" in text or "\uffff" in text
    return "blob" if odd or len(value) > 1024 else "text"


@pytest.mark.parametrize("content", [b"", b"not a database, but long enough to hold the header of one" * 4])
def test_a_file_that_is_not_a_database_is_refused(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "state.db").write_bytes(content)
    with pytest.raises(StorageForeignError, match="not a trimaran state file"):
        SqliteState(tmp_path / "state.db")
    assert file_contents(tmp_path) == {"state.db": content}
