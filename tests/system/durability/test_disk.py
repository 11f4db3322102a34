"""A disk that tears writes, fills up or fails: the member stops with an error, and every acknowledged write is kept."""

from __future__ import annotations

import errno
import os
import resource
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from tests.plugins.storage.faulty_files import FaultyFiles, at_once
from tests.servers import Server, ServerFailedError, trimaran
from tests.system.durability.nodes import QUIET, everything, put, read_back, settings
from tests.system.durability.workload import Client, Ledger, Load, judge
from trimaran.api.messages import PutRequest
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageError, StorageOptions, StoragePlugin
from trimaran.raft import Entry, EntryKind
from trimaran.runtime.failure import NodeError
from trimaran.state.entry import Kind, encode_entry
from trimaran_segments.format import (
    Append,
    decode_body,
    decode_header,
    encode_append,
    encode_record,
    record_bytes,
    records,
)
from trimaran_segments.log import SegmentLog
from trimaran_server.lifecycle import open_node

pytestmark = pytest.mark.long

SEGMENT_BYTES = 64 * 1024


def segments(files: FaultyFiles) -> StoragePlugin:
    def open_log(options: StorageOptions) -> SegmentLog:
        return SegmentLog(options.data_dir / "log", segment_bytes=SEGMENT_BYTES, files=files, start_aside=at_once)

    return StoragePlugin("segments", "on a disk that fails when told to", open_log, None)


def write_until_it_stops(
    data_dir: Path, files: FaultyFiles, errors: dict[str, list[OSError | None]]
) -> dict[bytes, bytes]:
    """Put keys while the log's disk starts to fail, until the member stops. Returns the acknowledged writes."""
    acknowledged: dict[bytes, bytes] = {}

    async def main() -> None:
        async with open_node(settings(data_dir, log_storage=segments(files)), log=QUIET) as node:
            files.errors.update(errors)
            for n in range(1_000):
                key, value = b"k%d" % n, b"%d" % n * 50
                if await put(node, key, value):
                    acknowledged[key] = value

    with pytest.raises(NodeError, match=r"the log store failed, so this member stops: .*Errno"):
        trio.run(main)
    return acknowledged


def lasting(error: int, after: int) -> list[OSError | None]:
    """`after` calls succeed, one fails, and later ones would succeed: so a test notices a forbidden retry."""
    return [None] * after + [OSError(error, os.strerror(error))]


@pytest.mark.parametrize("after", [0, 1, 7, 40])
def test_failed_fsync_stops_the_member_and_is_not_retried(disk: Path, after: int) -> None:
    """Rebello et al., USENIX ATC 2020: the kernel marks the pages clean; a second fsync succeeds but writes nothing."""
    files = FaultyFiles()
    acknowledged = write_until_it_stops(disk / "data", files, {"fdatasync": lasting(errno.EIO, after)})
    assert files.calls[-1] == "fdatasync", "something was written after the fsync that failed"
    found = read_back(settings(disk / "data"))
    assert acknowledged.items() <= found.items()
    assert len(found) <= len(acknowledged) + 1


@pytest.mark.parametrize("after", [0, 3, 20])
def test_full_disk_stops_the_member_in_the_middle_of_a_write(disk: Path, after: int) -> None:
    """A short write, then no space: half a record is left, and the next start drops it.

    In the last case the record is complete, but its block is not filled up.
    """
    files = FaultyFiles()
    files.write_bytes_max = SEGMENT_BYTES

    acknowledged: dict[bytes, bytes] = {}

    async def main() -> None:
        async with open_node(settings(disk / "data", log_storage=segments(files)), log=QUIET) as node:
            files.write_bytes_max = 64
            files.errors["pwrite"] = lasting(errno.ENOSPC, 1 + after)
            for n in range(1_000):
                if await put(node, b"k%d" % n, b"v" * 500):
                    acknowledged[b"k%d" % n] = b"v" * 500

    with pytest.raises(NodeError, match="No space left on device"):
        trio.run(main)
    assert files.calls[-1] == "pwrite"
    found = read_back(settings(disk / "data"))
    assert acknowledged.items() <= found.items()
    assert len(found) - len(acknowledged) == (after == 20)


def test_short_writes_are_continued(disk: Path) -> None:
    files = FaultyFiles()
    config = settings(disk / "data", log_storage=segments(files))
    expected = {b"k%d" % n: b"v" * 300 for n in range(20)}

    async def main() -> None:
        async with open_node(config, log=QUIET) as node:
            files.write_bytes_max = 37
            for key, value in expected.items():
                assert await put(node, key, value)

    trio.run(main)
    assert read_back(settings(disk / "data")) == expected


def test_no_disk_space_for_the_next_segment_stops_the_member(disk: Path) -> None:
    """A failure to create the segment in advance does not stop the member; a failure when it is needed does."""
    files = FaultyFiles()
    acknowledged = write_until_it_stops(disk / "data", files, {"create": 2 * lasting(errno.ENOSPC, 0)})
    assert len(acknowledged) > 100, "the first segment was not used up"
    assert read_back(settings(disk / "data")) == acknowledged


def test_state_store_failure_stops_the_member_and_the_log_keeps_everything(disk: Path) -> None:
    sqlite = Plugins().storage("sqlite")
    assert sqlite.open_state is not None
    open_state = sqlite.open_state

    class Failing:
        def __init__(self, store: Any) -> None:
            self._store = store
            self.commits = 0

        def __getattr__(self, name: str) -> Any:
            return getattr(self._store, name)

        def commit(self, batch: Any) -> None:
            self.commits += 1
            assert self.commits <= 4, "a commit that failed was followed by another"
            if self.commits == 4:
                raise StorageError("/disk/state.db: disk I/O error while committing")
            self._store.commit(batch)

    plugin = StoragePlugin(
        "sqlite", "fails", None, lambda options: Failing(open_state(options)), default_log="segments"
    )
    acknowledged: dict[bytes, bytes] = {}

    async def main() -> None:
        async with open_node(settings(disk / "data", storage=plugin), log=QUIET) as node:
            for n in range(100_000):
                if await put(node, b"k%d" % n, b"v"):
                    acknowledged[b"k%d" % n] = b"v"

    with pytest.raises(NodeError, match=r"the state store failed, so this member stops: .*disk I/O error"):
        trio.run(main)
    assert acknowledged
    assert acknowledged.items() <= read_back(settings(disk / "data")).items()


def tail(log: Path) -> tuple[Path, int, int, int, Entry]:
    """Of the newest segment: path, offset after the last record, the next sequence, seed, and the log's last entry."""
    path = max(log.glob("*.seg"))
    data = path.read_bytes()
    header = decode_header(data)
    offset, sequence, last = 0, header.first_sequence, None
    for at, body in records(data, header):
        record = decode_body(body)
        if isinstance(record, Append) and record.entries:
            last = record.entries[-1]
        offset, sequence = at + record_bytes(len(body)), sequence + 1
    assert last is not None
    return path, offset, sequence, header.seed, last


def tears(size: int, chance: Random) -> Iterator[list[tuple[int, int]]]:
    """The parts of a write that a power cut may leave, as ranges of its bytes: a beginning, an end, or some sectors."""
    yield [(0, size)]
    for cut in (1, 16, 511, 512, 513, size - 1):
        yield [(0, cut)]
        yield [(cut, size)]
    for _ in range(4):
        sectors = [(at, min(at + 512, size)) for at in range(0, size, 512)]
        yield [sector for sector in sectors if chance.random() < 0.5]


def test_torn_last_record_is_dropped_and_nothing_before_it(disk: Path) -> None:
    """A torn last record is truncated. In this test it was never acknowledged."""
    config = settings(disk / "data")
    expected = {b"k%d" % n: b"v" for n in range(10)}

    async def first() -> None:
        async with open_node(config, log=QUIET) as node:
            for key, value in expected.items():
                assert await put(node, key, value)

    async def again() -> None:
        """The node writes its new records where the torn one was."""
        async with open_node(config, log=QUIET) as node:
            found = await everything(node)
            assert found in (expected, expected | {b"torn": b"t" * 2000})
            key = b"k%d" % len(expected)
            assert await put(node, key, b"v")
            expected[key] = b"v"
            if b"torn" in found:
                expected[b"torn"] = found[b"torn"]

    trio.run(first)
    for ranges in tears(2100, Random(3)):
        path, offset, sequence, seed, last = tail(config.data_dir / "log")
        body = PutRequest(key=b"torn", value=b"t" * 2000).SerializeToString()
        entry = Entry(last.term, last.index + 1, EntryKind.NORMAL, encode_entry(Kind.PUT, 1, body))
        record = encode_record(seed, offset, sequence, encode_append([entry], None))
        with path.open("r+b") as file:
            for begin, end in ranges:
                file.seek(offset + begin)
                file.write(record[begin:end])
        trio.run(again)
    assert read_back(config) == expected


def ended(server: Server, within_s: float = 30.0) -> int:
    """Wait until the process exits on its own; returns its exit code."""
    assert server.process is not None
    code = server.process.wait(within_s)
    server.kill()
    return code


def test_file_size_limit_exits_the_process_with_a_message(disk: Path) -> None:
    """Limit the size of files while the process runs: this gives a real short write and a real error, without root."""
    server = trimaran(disk)
    ledgers = [Ledger(writer) for writer in range(2)]
    try:
        server.start()
        assert server.process is not None
        resource.prlimit(server.process.pid, resource.RLIMIT_FSIZE, (256 * 1024, 256 * 1024))
        with Load(server.address, ledgers) as load:
            load.join()
        assert ended(server) == 1
        assert "store failed, so this member stops" in server.log_tail()
        assert "Traceback" not in server.log_tail()
        server.start()
        look(server, ledgers)
    finally:
        server.kill()


def look(server: Server, ledgers: list[Ledger]) -> None:
    client = Client(server.address)
    judge(client, ledgers, Random(1))
    client.close()


def test_real_full_disk_loses_nothing(small_disk: Path) -> None:
    """No acknowledged write is lost. The server exits, and starts again once there is space."""
    server = trimaran(small_disk)
    ledgers = [Ledger(writer) for writer in range(2)]
    ballast = small_disk / "ballast"
    try:
        server.start()
        ballast.write_bytes(bytes(free(small_disk) - (1 << 20)))
        with Load(server.address, ledgers) as load:
            load.join()
        assert ended(server) == 1
        assert "store failed, so this member stops" in server.log_tail()
        fill_up(ballast, small_disk)
        refused_or_running(server)
        server.kill()
        ballast.unlink()
        server.start()
        look(server, ledgers)
    finally:
        server.kill()


def refused_or_running(server: Server) -> None:
    """Without any free space a start may fail, with a clear message; if it needs no space, it may also succeed."""
    try:
        server.start()
    except ServerFailedError as error:
        assert "Error: " in str(error)
        assert "Traceback" not in str(error)


def free(directory: Path) -> int:
    status = os.statvfs(directory)
    return status.f_bavail * status.f_frsize


def fill_up(ballast: Path, directory: Path) -> None:
    with ballast.open("ab") as file:
        file.write(bytes(max(0, free(directory))))
