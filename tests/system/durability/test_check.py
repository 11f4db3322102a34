"""`trimaran check`: it reports nothing on a valid directory, and names the location of each kind of damage."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from tests.system.durability.damage import flip, segment
from tests.system.durability.nodes import digests, filled
from trimaran.api.wire import encode_kv, encode_tombstone
from trimaran.disk.datadir import open_data_dir
from trimaran.hooks.storage import LogContents
from trimaran.mvcc.revision import Revision
from trimaran.raft import Entry, EntryKind, HardState
from trimaran.runtime.base.config import NodeConfig
from trimaran.state.entry import Kind, encode_entry
from trimaran_cli import main
from trimaran_segments.format import HEADER_BYTES
from trimaran_sqlite import SqliteState
from trimaran_tools.check import HistoryCheck, Problems, check_data_dir, check_log


def put(main_: int, key: bytes, create: int, version: int, *, sub: int = 0, lease: int = 0) -> Revision:
    wire = encode_kv(key, create, main_, version, b"v", lease)
    return Revision(main_, sub, key, create, version, lease, False, wire)


def but(record: Revision, **fields: object) -> Revision:
    """The record with some fields set to wrong values."""
    for name, value in fields.items():
        setattr(record, name, value)
    return record


def gone(main_: int, key: bytes, *, sub: int = 0) -> Revision:
    return Revision(main_, sub, key, 0, 0, 0, True, encode_tombstone(key))


def problems_in(*records: Revision, compacted: int = -1, finished: int = -1) -> list[str]:
    """The kind and place of each problem found."""
    problems = Problems()
    history = HistoryCheck(problems, compacted, finished)
    for record in records:
        history.add(record)
    history.finish()
    return [f"{problem.kind} {problem.place}" for problem in problems.found.values()]


def test_valid_history_has_no_problems() -> None:
    records = [put(2, b"a", 2, 1), put(3, b"a", 2, 2), put(3, b"b", 3, 1, sub=1), gone(4, b"a"), put(5, b"a", 5, 1)]
    assert problems_in(*records) == []
    assert problems_in(*records[1:], compacted=3) == []
    assert problems_in(records[2], records[4], compacted=5, finished=5) == []


def test_tombstone_dropped_by_etcd_compaction_is_not_a_gap() -> None:
    """etcd 3.4: put a at 2 and b at 3, delete b at 4, compact at 4. trimaran continues at 5."""
    assert problems_in(put(2, b"a", 2, 1), compacted=4, finished=4) == []
    assert problems_in(put(2, b"a", 2, 1), put(5, b"b", 5, 1), compacted=4, finished=4) == []
    assert problems_in(put(2, b"a", 2, 1), put(6, b"b", 6, 1), compacted=4, finished=4) == ["gap revision 6.0"]


@pytest.mark.parametrize(
    ("records", "found"),
    [
        ([put(2, b"a", 2, 1), put(4, b"a", 2, 2)], ["gap revision 4.0"]),
        ([put(3, b"a", 3, 1)], ["gap revision 3.0"]),
        ([put(2, b"a", 2, 1, sub=1)], ["gap revision 2.1"]),
        ([put(2, b"a", 2, 1), put(2, b"b", 2, 1, sub=2)], ["gap revision 2.2"]),
        ([put(2, b"a", 2, 1), put(2, b"b", 2, 1)], ["order revision 2.0"]),
        ([put(2, b"a", 2, 1), put(3, b"a", 2, 3)], ["version revision 3.0"]),
        ([put(2, b"a", 2, 1), put(3, b"a", 3, 2)], ["version revision 3.0"]),
        ([put(2, b"a", 2, 2)], ["version revision 2.0"]),
        ([put(2, b"a", 2, 1), gone(3, b"a"), put(4, b"a", 2, 2)], ["version revision 4.0"]),
        ([gone(2, b"a")], ["tombstone revision 2.0"]),
        ([put(2, b"a", 2, 1), gone(3, b"a"), gone(4, b"a")], ["tombstone revision 4.0"]),
        ([but(put(2, b"a", 2, 1), lease=7)], ["record revision 2.0"]),
        ([but(put(2, b"a", 2, 1), wire=b"\xff\x01")], ["record revision 2.0"]),
        ([but(put(2, b"a", 2, 1), wire=encode_kv(b"a", 2, 3, 1, b"v", 0))], ["record revision 2.0"]),
    ],
)
def test_invalid_history_is_reported_with_its_location(records: list[Revision], found: list[str]) -> None:
    assert problems_in(*records) == found


def test_records_left_by_a_finished_compaction_are_reported() -> None:
    assert problems_in(put(2, b"a", 2, 1), put(3, b"a", 2, 2), compacted=3, finished=3) == ["compaction revision 2"]
    assert problems_in(gone(3, b"a"), put(4, b"b", 4, 1), compacted=4, finished=4) == ["compaction revision 3"]
    assert problems_in(put(2, b"a", 2, 1), compacted=9, finished=2) == ["compaction meta"]


def test_each_kind_of_problem_is_reported_once_with_a_count() -> None:
    problems = Problems()
    history = HistoryCheck(problems)
    for main_ in (2, 4, 6, 8):
        history.add(put(main_, b"k%d" % main_, main_, 1))
    (gap,) = problems.found.values()
    assert (gap.place, gap.more) == ("revision 4.0", 2)
    assert str(gap).endswith("(and 2 more)")


def entry(index: int, term: int, data: bytes = b"") -> Entry:
    return Entry(term, index, EntryKind.NORMAL, data)


@pytest.mark.parametrize(
    ("entries", "hard_state", "found"),
    [
        ([entry(5, 2), entry(6, 3, encode_entry(Kind.PUT, 1, b""))], HardState(3, 1, 6), []),
        ([entry(5, 2), entry(7, 2)], HardState(2, 1, 5), ["log gap entry 7"]),
        ([entry(5, 1)], HardState(2, 1, 5), ["log term entry 5"]),
        ([entry(5, 3)], HardState(2, 1, 5), ["log term hard state"]),
        ([entry(5, 2)], HardState(2, 1, 6), ["log gap hard state"]),
        ([entry(5, 2, b"\x09what")], HardState(2, 1, 5), ["log entry entry 5"]),
    ],
)
def test_log_indices_terms_and_payloads_are_validated(
    entries: list[Entry], hard_state: HardState, found: list[str]
) -> None:
    problems = Problems()
    check_log(LogContents(hard_state, 4, 2, entries), problems)
    assert [f"{problem.kind} {problem.place}" for problem in problems.found.values()] == found


def test_entry_from_a_newer_build_is_a_problem_only_if_unapplied() -> None:
    """After a downgrade the log still holds entries of the newer build."""
    newer = encode_entry(Kind.PUT, 1, b"")[:1] + b"\x3f" + encode_entry(Kind.PUT, 1, b"")[2:]
    contents = LogContents(HardState(2, 1, 6), 4, 2, [entry(5, 2, newer), entry(6, 2, newer), entry(7, 2, b"\x09what")])
    problems = Problems()
    check_log(contents, problems, applied=5)
    (problem,) = problems.found.values()
    assert (problem.place, problem.more) == ("entry 6", 1)
    assert "unknown kind 63" in str(problem)


@pytest.fixture
def data_dir(disk: Path) -> Path:
    return filled(disk / "data").data_dir


def run(data_dir: Path, *flags: str) -> Result:
    return CliRunner().invoke(main, ["check", str(data_dir), *flags])


def test_valid_directory_is_summarized_and_not_changed(data_dir: Path) -> None:
    before = digests(data_dir)
    result = run(data_dir)
    assert result.exit_code == 0, result.output
    assert "no problems found" in result.output
    assert "revision 84, compacted at 40" in result.output
    assert "leases: 1" in result.output
    assert digests(data_dir) == before


def test_progress_reaches_the_end(data_dir: Path) -> None:
    told: list[tuple[int, int]] = []
    config = NodeConfig(data_dir=data_dir, listen_client_urls=())

    async def read() -> None:
        await check_data_dir(config, progress=lambda done, total: told.append((done, total)))

    trio.run(read)
    assert told[-1][0] == told[-1][1] > 0


#: Damage to state.db that the member did not cause, and the report of each.
DAMAGE = {
    "DELETE FROM revisions WHERE main = 70": "gap: revision 71.0: the preceding records end at revision 69",
    "UPDATE revisions SET version = 99 WHERE main = 75": "record: revision 75.0: its KeyValue has",
    "UPDATE pairs SET value = x'00000000000000070000000000000000' WHERE bucket = 'leases'": (
        "state: state store: the state is damaged: the bucket 'leases' does not match its checksum"
    ),
    "DELETE FROM pairs WHERE bucket = 'leases'": "lease: revision",
    "DELETE FROM pairs WHERE bucket = 'members'": "membership: meta: members are none",
    "UPDATE pairs SET value = x'00' WHERE key = CAST('applied' AS BLOB)": "meta: membership: cannot be decoded",
    "UPDATE pairs SET value = x'ffffffffffffff0000000000000001' WHERE key = CAST('scheduledCompactRev' AS BLOB)": (
        "meta: scheduledCompactRev"
    ),
    "UPDATE pairs SET value = x'00000000000f00000000000000000002' WHERE key = CAST('applied' AS BLOB)": (
        "fit: entry 983040: the state has applied entry 983040, but the log holds 1 to"
    ),
    "UPDATE pairs SET value = x'00000000000000050000000000000009' WHERE key = CAST('applied' AS BLOB)": (
        "fit: entry 5: has term 1 in the log, but was applied with term 9"
    ),
}


@pytest.mark.parametrize("statement", DAMAGE)
def test_state_corruption_is_reported_with_its_location(statement: str, data_dir: Path) -> None:
    connection = sqlite3.connect(data_dir / "state.db")
    changed = connection.execute(statement).rowcount
    connection.commit()
    connection.close()
    assert changed > 0, "the test damaged nothing"
    before = digests(data_dir)
    result = run(data_dir)
    assert result.exit_code == 1
    assert f"PROBLEM {DAMAGE[statement]}" in result.output
    assert digests(data_dir) == before


def test_log_corruption_is_reported_by_file_and_offset_and_the_state_is_still_checked(data_dir: Path) -> None:
    flip(segment(data_dir), HEADER_BYTES + 24)
    before = digests(data_dir)
    result = run(data_dir)
    assert result.exit_code == 1
    assert f"PROBLEM log: log store: {segment(data_dir)} offset {HEADER_BYTES}: bad record" in result.output
    assert "revision 84" in result.output
    assert digests(data_dir) == before


@pytest.mark.parametrize("missing", ["state.db", "log"])
def test_missing_store_is_reported_and_not_created(missing: str, data_dir: Path) -> None:
    (data_dir / missing).rename(data_dir.parent / missing)
    before = digests(data_dir)
    result = run(data_dir)
    assert result.exit_code == 1
    assert "PROBLEM fit: " in result.output
    assert digests(data_dir) == before


def test_directory_without_log_and_state_does_not_pass(data_dir: Path) -> None:
    for missing in [data_dir / "log", *data_dir.glob("state.db*")]:
        missing.rename(data_dir.parent / missing.name)
    before = digests(data_dir)
    result = run(data_dir)
    assert result.exit_code == 1
    assert "PROBLEM fit: log and state: both are missing or empty" in result.output
    assert "no problems found" not in result.output
    assert digests(data_dir) == before


def test_directory_that_no_member_has_started_in_does_not_pass(tmp_path: Path) -> None:
    open_data_dir(tmp_path).close()
    result = run(tmp_path)
    assert result.exit_code == 1
    assert "no member has written anything here yet" in result.output


def test_etcd_data_directory_is_identified(tmp_path: Path) -> None:
    (tmp_path / "member" / "snap").mkdir(parents=True)
    result = run(tmp_path)
    assert result.exit_code == 1
    assert "is an etcd data directory" in result.output
    assert "trimaran migrate" in result.output


def test_locked_or_foreign_directory_is_rejected(data_dir: Path, disk: Path) -> None:
    with open_data_dir(data_dir):
        result = run(data_dir)
        assert result.exit_code == 1
        assert "is already open in this process" in result.output
    (disk / "other").mkdir()
    result = run(disk / "other")
    assert result.exit_code == 1
    assert "is not a trimaran data directory" in result.output
    assert list((disk / "other").iterdir()) == []


def test_index_that_differs_from_the_records_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    filled(tmp_path)
    whole = SqliteState.index_records
    monkeypatch.setattr(SqliteState, "index_records", lambda *args: [but(each, lease=99) for each in whole(*args)])
    report = trio.run(check_data_dir, NodeConfig(data_dir=tmp_path))
    assert [problem.kind for problem in report.problems] == ["index"]
