"""Any bytes in place of a log or a snapshot: the result is what was written, or a documented error with its position.

An incomplete last record is dropped, damage before valid records is corruption, acknowledged entries are never removed.
TRIMARAN_FUZZ_EXAMPLES sets how many; fuzzing.py runs atheris for longer.
"""

from __future__ import annotations

import os
import random
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from tests.plugins.storage.fuzzing import (
    LOG,
    SEGMENT_BYTES,
    TARGETS,
    MemoryFiles,
    framed,
    loaded,
    one_segment,
    read_snapshot,
    records_of,
)
from tests.servers import REPOSITORY
from trimaran.api.wire import encode_kv
from trimaran.hooks.storage import LogContents, StorageCorruptError, StorageError, StorageForeignError
from trimaran.mvcc.revision import Revision
from trimaran.order import Entry, EntryKind
from trimaran.raft import HardState
from trimaran.state.dump import MAGIC, DumpError, dump
from trimaran_memory import MemoryState
from trimaran_segments.format import HEADER_BYTES, decode_header, encode_append, encode_reset, encode_start, records
from trimaran_segments.log import SegmentLog
from trimaran_sqlite import SqliteLog, SqliteState
from trimaran_testing.storage import batch_of, entry, record, run_of

EXAMPLES = int(os.environ.get("TRIMARAN_FUZZ_EXAMPLES", "150"))
fuzz = settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.function_scoped_fixture],
)


# Mutations

Files = dict[str, bytes]
Mutation = Callable[[Files], None]


def _pick(files: Files, number: int) -> str:
    return sorted(files)[number % len(files)]


def _at(data: bytes, place: int) -> int:
    """Turn a number into an offset; half of the offsets are in the header or the records, not in the empty rest."""
    used = len(data.rstrip(b"\0")) + 16
    return place % (used if place % 2 else len(data) + 1)


def overwrite(number: int, place: int, new: bytes) -> Mutation:
    def change(files: Files) -> None:
        name = _pick(files, number)
        data, at = files[name], _at(files[name], place)
        files[name] = (data[:at] + new + data[at + len(new) :])[: max(len(data), 1)]

    return change


def flip(number: int, place: int, bit: int) -> Mutation:
    def change(files: Files) -> None:
        name = _pick(files, number)
        data = bytearray(files[name])
        if data:
            data[_at(files[name], place) % len(data)] ^= 1 << bit
        files[name] = bytes(data)

    return change


def copy_within(number: int, source: int, place: int, size: int) -> Mutation:
    """Like a write to the wrong offset, or old data from an earlier use of the file."""

    def change(files: Files) -> None:
        name = _pick(files, number)
        data = files[name]
        piece, at = data[_at(data, source) :][:size], _at(data, place)
        files[name] = (data[:at] + piece + data[at + len(piece) :])[: max(len(data), 1)]

    return change


def cut(number: int, place: int) -> Mutation:
    def change(files: Files) -> None:
        name = _pick(files, number)
        files[name] = files[name][: _at(files[name], place)]

    return change


def grow(number: int, new: bytes) -> Mutation:
    def change(files: Files) -> None:
        files[_pick(files, number)] += new

    return change


def remove(number: int) -> Mutation:
    def change(files: Files) -> None:
        if len(files) > 1:
            del files[_pick(files, number)]

    return change


def copy_file(number: int, other: int) -> Mutation:
    def change(files: Files) -> None:
        files[_pick(files, other)] = files[_pick(files, number)]

    return change


def add(name: str, number: int) -> Mutation:
    def change(files: Files) -> None:
        files.setdefault(name, files[_pick(files, number)])

    return change


_number, _place = st.integers(0, 20), st.integers(0, 1 << 20)
_bytes = st.binary(min_size=1, max_size=64) | st.sampled_from([bytes(8), bytes(512), b"\xff" * 8])
_names = st.sampled_from([f"{n:016d}.seg" for n in (0, 2, 3, 9, 10**16 - 1)] + ["spare-0000000000000009", "x.tmp"])
_in_a_file = (
    st.builds(flip, _number, _place, st.integers(0, 7))
    | st.builds(overwrite, _number, _place, _bytes)
    | st.builds(copy_within, _number, _place, _place, st.integers(1, 2000))
    | st.builds(cut, _number, _place)
    | st.builds(grow, _number, _bytes)
)
_of_files = st.builds(remove, _number) | st.builds(copy_file, _number, _number) | st.builds(add, _names, _number)


# The segment log


class Life(NamedTuple):
    """A log's files, what it held after each record, and where each record is (name, from, to)."""

    files: Files
    history: list[LogContents]
    places: list[tuple[str, int, int]]


@cache
def life(kind: str) -> Life:
    disk = MemoryFiles({})
    log = SegmentLog(LOG, segment_bytes=SEGMENT_BYTES, files=disk)
    history = [log.load()]
    calls: list[Callable[[], None]] = {
        "one file": [lambda n=n: log.append(run_of(2 * n - 1, 2 * n, n), HardState(n, n, n)) for n in range(1, 9)],
        "many files": [
            lambda n=n: log.append([entry(n, data=bytes([n]) * 1500)], HardState(1, 1, n)) for n in range(1, 9)
        ],
        "cut and compacted": [
            lambda: log.append([entry(n, 1, bytes(900)) for n in range(1, 4)], HardState(1, 1, 0)),
            lambda: log.append([entry(n, 1, bytes(900)) for n in range(4, 7)], None),
            lambda: log.append([entry(n, 2, bytes(1200)) for n in range(3, 6)], HardState(2, 1, 2)),
            lambda: log.compact(2, 1),
            lambda: log.append([], HardState(3, 2, 3)),
            lambda: log.append([entry(6, 3, bytes(2000))], None),
            lambda: log.append([entry(7, 3)], None),
            lambda: log.append([entry(6, 4, bytes(2000))], None),
        ],
        "reset": [
            lambda: log.append(run_of(1, 9), HardState(1, 1, 0)),
            lambda: log.reset(100, 4, HardState(4, 0, 100)),
            lambda: log.append([entry(101, 4, bytes(3000))], None),
            lambda: log.append([entry(102, 4, bytes(3000))], HardState(4, 4, 101)),
        ],
    }[kind]  # type: ignore[assignment]
    for call in calls:
        call()
        contents = loaded({name: bytes(data) for name, data in disk.files.items()})
        assert isinstance(contents, LogContents)
        history.append(contents)
    log.close()
    files = {name: bytes(data) for name, data in disk.files.items()}
    places = []
    for name in sorted(name for name in files if name.endswith(".seg")):
        offsets = [offset for offset, _ in records(files[name], decode_header(files[name]))]
        ends = [*offsets[1:], None]
        for offset, (_, body), end in zip(offsets, records(files[name], decode_header(files[name])), ends, strict=True):
            places.append((name, offset, end or offset + 16 + len(body)))
    return Life(files, history, places)


LIVES = ["one file", "many files", "cut and compacted", "reset"]


@pytest.mark.parametrize("kind", LIVES)
def test_the_generated_log_history_is_as_intended(kind: str) -> None:
    files, history, places = life(kind)
    assert loaded(files) == history[-1]
    assert (kind == "one file") == (len([name for name in files if name.endswith(".seg")]) == 1)
    assert len(places) <= len(history) - 1


@fuzz
@given(st.sampled_from(LIVES), st.lists(_in_a_file | _of_files, min_size=1, max_size=4))
@example("one file", [add(f"{10**16 - 1:016d}.seg", 0)])
def test_a_mutated_log_is_a_prefix_of_the_original_or_reported_corrupt(kind: str, mutations: list[Mutation]) -> None:
    intact, history, places = life(kind)
    files = dict(intact)
    for mutate in mutations:
        mutate(files)
    found = loaded(files)
    if isinstance(found, StorageForeignError):
        assert re.search(r"does not belong to a segment log|use the newer release", str(found))
    elif isinstance(found, StorageCorruptError):
        assert re.search(
            r"\.seg offset \d+: |a segment is missing among|the entries \(\d+, \d+\] are missing", str(found)
        )
        assert files != intact
    else:
        assert found in history
        kept = len(history) - 1 - history[::-1].index(found)
        lost = len(history) - 1 - kept
        for name, begin, end in places[len(places) - lost :] if lost else []:
            changed = files.get(name, b"")[begin:end] != intact[name][begin:end]
            assert changed or files.get(name, b"")[:100] != intact[name][:100], (
                f"the record at {name} offset {begin} is as it was written, and was dropped"
            )


@fuzz
@given(st.binary(max_size=3000))
def test_arbitrary_bytes_after_a_header_load_or_are_reported(data: bytes) -> None:
    loaded(one_segment(data))


_u64 = st.integers(0, (1 << 64) - 1) | st.integers(0, 4)
_hard_states = st.builds(HardState, _u64, _u64, _u64)
_bodies = st.one_of(
    st.binary(min_size=16, max_size=80),
    st.builds(lambda first, count, hard: encode_append(run_of(first, first + count - 1), hard),
              st.integers(0, 6), st.integers(0, 3), st.none() | _hard_states),
    st.builds(encode_start, _u64, _u64),
    st.builds(encode_reset, _u64, _u64, _hard_states),
    st.builds(lambda body, at, new: body[:at] + new + body[at + len(new):],
              st.just(encode_append(run_of(1, 2), HardState(1, 1, 1))), st.integers(0, 60), st.binary(max_size=8)),
)  # fmt: skip


@fuzz
@given(st.lists(_bodies, max_size=8))
def test_records_with_a_valid_checksum_load_or_are_reported(bodies: list[bytes]) -> None:
    """Such records can come from a bug, a newer release or an attacker."""
    loaded(one_segment(records_of(bodies)))


@fuzz
@given(st.binary(max_size=200) | st.binary(min_size=HEADER_BYTES, max_size=HEADER_BYTES + 200))
def test_arbitrary_bytes_in_place_of_a_segment_are_reported(data: bytes) -> None:
    assert isinstance(loaded({f"{1:016d}.seg": data}), StorageCorruptError)


# The snapshot format


@cache
def snapshot() -> tuple[bytes, list[Any]]:
    state = MemoryState()
    revisions = [
        Revision(
            main, sub, b"k%d" % main, main, 1, sub, False, encode_kv(b"k%d" % main, main, main, 1, b"v" * main, sub)
        )
        for main in range(2, 40)
        for sub in range(main % 3 + 1)
    ]
    state.commit(batch_of(revisions, {"meta": {b"a": b"1", b"b": b""}, "leases": {bytes(8): bytes(16)}}))
    data = b"".join(dump(state.snapshot()))
    items = read_snapshot(data)
    assert isinstance(items, list)
    assert len(items) == len(revisions) + 3
    return data, items


@fuzz
@given(st.lists(_in_a_file, min_size=1, max_size=3))
def test_a_mutated_snapshot_is_read_unchanged_or_reported(mutations: list[Mutation]) -> None:
    data, items = snapshot()
    files = {"snapshot": data}
    for mutate in mutations:
        mutate(files)
    found = read_snapshot(files["snapshot"])
    if isinstance(found, DumpError):
        assert re.match(r"offset \d+: ", str(found))
    else:
        # Bytes after the end frame are padding.
        assert found == items
        used = len(data.rstrip(b"\0"))
        assert files["snapshot"][:used] == data[:used]


def record_frame(main: int, sub: int, size: int, wire: bytes) -> bytes:
    return b"\2" + main.to_bytes(8, "big") + sub.to_bytes(8, "big") + b"\0" + size.to_bytes(4, "big") + wire


_KV = encode_kv(b"k", 2, 2, 1, b"v", 0)
_kinds = st.sampled_from([b"\0", b"\1", b"\2", b"\3"])
_frames = st.lists(
    st.binary(min_size=1, max_size=80)
    | st.builds(bytes.__add__, _kinds, st.sampled_from([b"", b"meta", bytes(16)]))
    | st.builds(record_frame, st.integers(0, 3), st.integers(0, 2), st.integers(0, 20), st.binary(max_size=20))
    | st.builds(record_frame, st.integers(0, 3), st.integers(0, 2), st.just(len(_KV)), st.just(_KV)),
    max_size=6,
)


@fuzz
@given(_frames)
@example([b"\0\xff"])
@example([b"\1" + bytes([0, 0, 0, 9, 0, 0, 0, 9]) + b"short"])
@example([b"\3short"])
@example([b"\2" + bytes(8) + bytes(8) + b"\0" + b"\0\0\0\x01" + b"\x0a"])
@example([b"\4"])
def test_frames_with_a_valid_checksum_are_read_or_reported(payloads: list[bytes]) -> None:
    found = read_snapshot(framed(payloads))
    assert isinstance(found, (list, DumpError))
    if isinstance(found, list):
        positions = [(item.main, item.sub) for item in found if isinstance(item, Revision)]
        assert positions == sorted(set(positions))


@fuzz
@given(st.binary(max_size=300))
def test_arbitrary_bytes_are_not_a_snapshot(data: bytes) -> None:
    for given_bytes in (data, MAGIC + data):
        assert isinstance(read_snapshot(given_bytes), DumpError)


# SQLite's files: loading raises a documented error, or returns some data


@pytest.fixture(scope="module")
def databases(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("databases")
    log, state = SqliteLog(path / "log.db"), SqliteState(path / "state.db")
    log.load()
    log.append(run_of(1, 60), HardState(1, 1, 1))
    for main in range(2, 60):
        state.commit(batch_of([record(main, size=200)], {"meta": {b"%d" % main: b"1"}}))
    log.close()
    state.close()
    return path


@settings(fuzz, max_examples=max(1, EXAMPLES // 2))
@given(st.lists(_in_a_file, min_size=1, max_size=4))
def test_a_mutated_database_is_read_or_raises_a_storage_error(
    databases: Path, tmp_path: Path, mutations: list[Mutation]
) -> None:
    for name in ("log.db", "state.db"):
        files = {name: (databases / name).read_bytes()}
        for mutate in mutations:
            mutate(files)
        path = tmp_path / name
        path.write_bytes(files[name])
        try:
            if name == "log.db":
                SqliteLog(path).load()
            else:
                with closing(SqliteState(path)) as state:
                    state.revisions((0, 0), 1000)
                    state.scan("meta")
                    state.get("meta", b"2")
                    state.size()
        except StorageError as error:
            assert str(path) in str(error)
        assert path.read_bytes() == files[name]
        assert os.listdir(tmp_path) == [name]
        path.unlink()


@pytest.mark.parametrize("target", TARGETS)
def test_atheris_finds_no_undeclared_error(target: str) -> None:
    pytest.importorskip("atheris", reason="atheris is not installed (pip install atheris; Python 3.11 to 3.13)")
    command = [sys.executable, "-m", "tests.plugins.storage.fuzzing", target, "-runs=2000", "-seed=1", "-max_len=2000"]
    done = subprocess.run(
        command, cwd=REPOSITORY, capture_output=True, text=True, timeout=120, check=False,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
    )  # fmt: skip
    assert done.returncode == 0, done.stderr[-3000:]
    assert "Done 2000" in done.stderr


def test_a_retired_segment_does_not_replace_a_spare_file_with_its_number(tmp_path: Path) -> None:
    """A prepared spare stays unused if a retired segment is taken first, and so outlives the segment that it was for."""

    def immediately(job):
        job()
        return lambda: None

    for seed in range(5):
        rng = random.Random(seed)
        log = SegmentLog(tmp_path / str(seed), segment_bytes=16_384, start_aside=immediately)
        log.load()
        for index in range(1, 200):
            log.append([Entry(index=index, term=1, kind=EntryKind.NORMAL, data=bytes(2500))], None)
            if rng.random() < 0.15:
                log.compact(max(0, index - rng.randrange(12)), 1)
        log.close()
        log = SegmentLog(tmp_path / str(seed), segment_bytes=16_384)
        contents = log.load()
        assert contents.start_index + len(contents.entries) == 199
        log.close()
