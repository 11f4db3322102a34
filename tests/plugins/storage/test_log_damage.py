"""Wrong bytes in the files of the built-in logs: `load` returns what was written, or raises an error.

TRIMARAN_FUZZ_EXAMPLES sets the number of damaged copies.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from contextlib import closing
from operator import ne
from pathlib import Path
from random import Random

import pytest

from tests.seeds import fault_seed
from trimaran.hooks.storage import LogContents, LogStore, StorageCorruptError, StorageForeignError
from trimaran.order import Entry, EntryKind, HardState
from trimaran_lmdb.log import LmdbLog
from trimaran_segments.log import SegmentLog
from trimaran_sqlite.log import SqliteLog
from trimaran_testing.storage import run_of

SEED = fault_seed()
COPIES = int(os.environ.get("TRIMARAN_FUZZ_EXAMPLES", "300"))
OPENERS = {
    "segments": lambda path: SegmentLog(path / "log", segment_bytes=16_384),
    "sqlite": lambda path: SqliteLog(path / "log.db"),
    "lmdb": LmdbLog,
}


def loaded(kind: str, path: Path) -> LogContents:
    with closing(OPENERS[kind](path)) as log:
        return log.load()


def files_in(path: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in sorted(path.rglob("*")) if file.is_file()}


def fill(log: LogStore, chance: Random) -> int:
    """Appends of all sizes, some of which replace the tail, and a compaction. Returns the last index."""
    last = 0
    for term in range(1, 25):
        first = last + 1 - (2 if term % 5 == 0 else 0)
        sizes = [chance.choice((0, 20, 20, 300, 5000)) for _ in range(chance.randint(2, 4))]
        kind = chance.choice(list(EntryKind))
        entries = [Entry(term, index, kind, chance.randbytes(size)) for index, size in enumerate(sizes, first)]
        log.append(entries, HardState(term, chance.getrandbits(64), first - 1))
        last = entries[-1].index
        if term == 12:
            log.compact(2, 1)
    return last


def damaged(data: bytes, chance: Random) -> bytes:
    """Mostly in used parts, and often at the start of a page, where its structure is."""
    at = chance.randrange(len(data.rstrip(b"\0")))
    if chance.random() < 0.5:
        at = min(at - at % 4096 + chance.randrange(chance.choice((16, 160))), len(data) - 1)
    size = min(chance.choice((1, 1, 1, 8, 512)), len(data) - at)
    flipped = bytes([data[at] ^ 1 << chance.randrange(8)])
    wrong = chance.choice((flipped, chance.randbytes(size), bytes(size)))
    return data[:at] + wrong + data[at + len(wrong) :]


@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize("kind", OPENERS)
def test_a_log_with_wrong_bytes_is_unchanged_or_refused(kind: str, killed: bool, tmp_path: Path) -> None:
    chance, live, path = Random(SEED), tmp_path / "live", tmp_path / "copy"
    live.mkdir()
    with closing(OPENERS[kind](live)) as log:
        log.load()
        last = fill(log, chance)
        before_two = shutil.copytree(live, tmp_path / "before two")
        log.append([Entry(25, last + 1, EntryKind.NORMAL, chance.randbytes(600))], None)
        before_last = shutil.copytree(live, tmp_path / "before")
        log.append([], HardState(99, 1, 3))
        if killed:
            shutil.copytree(live, path)
    if not killed:
        shutil.copytree(live, path)
    original = loaded(kind, live)
    # The segment log cannot tell damaged records at its end from an interrupted write. A run of wrong bytes may reach two.
    torn = [loaded(kind, before_last), loaded(kind, before_two)] if kind == "segments" else []
    files, refused = files_in(path), 0
    names = [file for file, data in files.items() if data.strip(b"\0")]
    for number in range(COPIES):
        [file] = chance.choices(names, [len(files[name]) + 2000 for name in names])
        wrong = damaged(files[file], chance)
        file.write_bytes(wrong)
        try:
            if (contents := loaded(kind, path)) != original:
                wrong_bytes = sum(map(ne, wrong, files[file]))
                assert contents in torn[:wrong_bytes], f"copy {number}, {file.name}"
        except (StorageCorruptError, StorageForeignError):
            refused += 1
        assert files_in(path) == {**files, file: wrong}
        file.write_bytes(files[file])
    assert refused


def written(kind: str, path: Path) -> None:
    with closing(OPENERS[kind](path)) as log:
        log.load()
        log.append(run_of(1, 9), HardState(1, 2, 3))


def change_sqlite(path: Path, script: str) -> None:
    with closing(sqlite3.connect(path / "log.db")) as other:
        other.executescript(script)


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("DELETE FROM entries WHERE log_index = 9", "checksum mismatch in the log, which ends at entry 8"),
        ("DELETE FROM entries", "checksum mismatch in the log"),
        ("UPDATE entries SET term = 2 WHERE log_index = 4", "checksum mismatch in entry 4"),
        ("UPDATE entries SET data = x'00', checksum = NULL WHERE log_index = 4", "checksum mismatch in the log"),
        ("UPDATE promises SET seal = NULL", "invalid Raft hard state"),
        ("ALTER TABLE promises RENAME seal TO seam", "the schema is damaged"),
    ],
)
def test_changed_rows_of_a_sqlite_log_are_reported(tmp_path: Path, script: str, message: str) -> None:
    written("sqlite", tmp_path)
    change_sqlite(tmp_path, script)
    with pytest.raises(StorageCorruptError, match=message):
        loaded("sqlite", tmp_path)


@pytest.mark.parametrize(
    ("kind", "stored", "wrong"),
    [
        ("sqlite", b"abcdef\x03", b"abcdee\x03"),
        ("sqlite", b"abcdef\x03", b"abcdef\x04"),
        ("sqlite", b"abcdef\x03\x05\x07", b"abcdef\x03\x05\x08"),
        ("lmdb", b"hard state", b"hard stare"),
    ],
)
def test_a_damaged_hard_state_or_start_is_reported(tmp_path: Path, kind: str, stored: bytes, wrong: bytes) -> None:
    with closing(OPENERS[kind](tmp_path)) as log:
        log.load()
        log.reset(5, 7, HardState(7, 0xABCDEF, 3))
    for file, data in files_in(tmp_path).items():
        file.write_bytes(data.replace(stored, wrong))
    with pytest.raises(StorageCorruptError, match="checksum mismatch"):
        loaded(kind, tmp_path)


@pytest.mark.parametrize(("kind", "name"), [("sqlite", "log.db"), ("lmdb", "log-1.mdb")])
def test_a_log_that_has_returned_to_an_earlier_transaction_is_refused(tmp_path: Path, kind: str, name: str) -> None:
    written(kind, tmp_path)
    earlier = (tmp_path / name).read_bytes()
    with closing(OPENERS[kind](tmp_path)) as log:
        log.load()
        log.append([], HardState(2, 5, 3))
    (tmp_path / name).write_bytes(earlier)
    with pytest.raises(StorageCorruptError, match="has lost its last writes"):
        loaded(kind, tmp_path)


@pytest.mark.parametrize("kind", ["sqlite", "lmdb"])
def test_a_count_of_writes_that_is_outdated_or_foreign_is_ignored(tmp_path: Path, kind: str) -> None:
    """It is not synced, and it may outlive its log."""
    (tmp_path / "other").mkdir()
    for _ in range(5):
        written(kind, tmp_path / "other")
    written(kind, tmp_path)
    outdated = (tmp_path / "log-writes").read_bytes()
    written(kind, tmp_path)
    for count in (outdated, (tmp_path / "other" / "log-writes").read_bytes(), b""):
        (tmp_path / "log-writes").write_bytes(count)
        assert loaded(kind, tmp_path).entries == run_of(1, 9)
