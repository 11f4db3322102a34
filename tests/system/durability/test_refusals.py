"""A data directory that cannot be used gives a clear error, and none of its bytes change."""

from __future__ import annotations

import os
import re
import shutil
import signal
import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result

from tests.system.durability.damage import flip, segment
from tests.system.durability.nodes import QUIET, digests, filled, read_back, save_snapshot, settings
from trimaran import crc32c
from trimaran.disk.datadir import open_data_dir
from trimaran_cli import main
from trimaran_segments.format import HEADER_BYTES
from trimaran_server.lifecycle import open_node
from trimaran_tools.restore import run_restore

#: A refusal takes about a tenth of a second.
STARTED_AFTER_S = 15.0


@pytest.fixture
def data_dir(disk: Path) -> Path:
    return filled(disk / "data").data_dir


def serve(data_dir: Path, *flags: str) -> Result:
    """Run `trimaran serve`. If the member starts in spite of the damage, it is stopped normally, with exit code 0."""
    anywhere = "http://127.0.0.1:0"
    arguments = ["serve", "--data-dir", str(data_dir), "--listen-client-urls", anywhere, "--listen-peer-urls", anywhere]
    arguments += flags
    giving_up = threading.Timer(STARTED_AFTER_S, lambda: os.kill(os.getpid(), signal.SIGTERM))
    giving_up.start()
    try:
        return CliRunner().invoke(main, arguments)
    finally:
        giving_up.cancel()
        giving_up.join()


def newer_format(data_dir: Path) -> None:
    path = data_dir / "format"
    first, _, rest = path.read_text().partition("\n")
    path.write_text(f"{first.rpartition(' ')[0]} 99\n{rest}")


def newer_schema(data_dir: Path) -> None:
    with (data_dir / "state.db").open("r+b") as file:
        file.seek(60)
        file.write((99).to_bytes(4, "big"))


def foreign_state(data_dir: Path) -> None:
    for path in data_dir.glob("state.db*"):
        path.unlink()
    with sqlite3.connect(data_dir / "state.db") as connection:
        connection.execute("CREATE TABLE mine (x)")
    connection.close()


def shorter_segment(data_dir: Path) -> None:
    path = segment(data_dir)
    with path.open("r+b") as file:
        file.truncate(path.stat().st_size // 2)


def newer_segment(data_dir: Path) -> None:
    path = segment(data_dir)
    with path.open("r+b") as file:
        head = bytearray(file.read(HEADER_BYTES))
        head[8] = 99
        covered = 8 + 4 + 4 + 10 * 8  # magic, version, zero, ten numbers; then the checksum
        head[covered : covered + 4] = int(crc32c.value(bytes(head[:covered]))).to_bytes(4, "little")
        file.seek(0)
        file.write(head)


CASES: dict[str, tuple[Callable[[Path], None], list[str]]] = {
    "newer format": (newer_format, ["has format 99", "use a newer release"]),
    "newer schema": (newer_schema, ["state.db has schema version 99", "use the newer release"]),
    "not our database": (foreign_state, ["state.db is not a trimaran state file"]),
    "newer segment": (newer_segment, [".seg: format version 99", "use the newer release"]),
    "segment header": (
        lambda data_dir: flip(segment(data_dir), 20),
        [".seg offset 0: header checksum mismatch"],
    ),
    "first record": (
        lambda data_dir: flip(segment(data_dir), HEADER_BYTES + 24),
        [f".seg offset {HEADER_BYTES}: bad record before a valid one at", "replace the member"],
    ),
    "shorter segment": (shorter_segment, [".seg offset 0: segment 1 should have"]),
    "log of another": (
        lambda data_dir: (data_dir / "log" / "notes.txt").touch(),
        ["notes.txt does not belong to a segment log"],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_corrupt_or_newer_directory_is_rejected_and_unchanged(case: str, data_dir: Path) -> None:
    """A bad checksum before valid records is corruption: refuse to start, never truncate."""
    damage, told = CASES[case]
    damage(data_dir)
    before = digests(data_dir)
    result = serve(data_dir)
    assert result.exit_code == 1
    assert result.output.splitlines()[-1].startswith("Error: ")
    for words in told:
        assert words in result.output
    assert digests(data_dir) == before


def test_corrupt_database_page_is_reported_with_its_file(data_dir: Path) -> None:
    path = data_dir / "state.db"
    with path.open("r+b") as file:
        file.seek(4096)
        file.write(b"\xa5" * (path.stat().st_size - 4096))
    before = digests(data_dir)
    result = serve(data_dir)
    assert result.exit_code == 1
    assert "Error: " in result.output
    assert "state.db" in result.output
    assert digests(data_dir) == before


def test_locked_directory_is_reported_with_the_owning_process(data_dir: Path) -> None:
    with open_data_dir(data_dir):
        before = digests(data_dir)
        result = serve(data_dir)
        assert result.exit_code == 1
        assert "is already open in this process" in result.output
        assert digests(data_dir) == before


def test_foreign_directory_is_rejected(disk: Path) -> None:
    (disk / "notes").mkdir()
    (disk / "notes" / "state.db").write_text("mine")
    before = digests(disk)
    result = serve(disk / "notes")
    assert result.exit_code == 1
    assert "not a trimaran data directory" in result.output
    assert digests(disk) == before


MISSING = [("log", "do not belong together"), ("state.db", "state store is empty")]


@pytest.mark.parametrize(("missing", "told"), MISSING)
def test_missing_log_or_state_is_rejected_and_not_created(missing: str, told: str, data_dir: Path) -> None:
    (data_dir / missing).rename(data_dir.parent / missing)
    before = digests(data_dir)
    result = serve(data_dir)
    assert result.exit_code == 1
    assert told in result.output
    assert digests(data_dir) == before
    (data_dir.parent / missing).rename(data_dir / missing)
    assert len(read_back(settings(data_dir))) == 8


@pytest.mark.parametrize("origin", ["founded", "restored", "restored by an earlier release"])
def test_member_whose_state_and_log_are_gone_does_not_start_empty(origin: str, data_dir: Path) -> None:
    if origin != "founded":
        saved = data_dir.parent / "snapshot.db"

        async def save() -> None:
            async with open_node(settings(data_dir), log=QUIET) as node:
                await save_snapshot(node, saved)

        trio.run(save)
        shutil.rmtree(data_dir)
        run_restore(saved, settings(data_dir))
    if origin == "restored by an earlier release":
        (data_dir / "member").unlink()
        assert len(read_back(settings(data_dir))) == 8
    shutil.rmtree(data_dir / "log")
    for part in data_dir.glob("state.db*"):
        part.unlink()
    result = serve(data_dir)
    assert result.exit_code == 1
    assert "but its data is missing" in result.output


@pytest.mark.parametrize(
    ("flags", "told"),
    [
        (
            ["--log-storage", "sqlite"],
            "has a log written by storage 'segments', not 'sqlite': select 'segments'",
        ),
        (
            ["--storage", "memory", "--log-storage", "segments"],
            "has a state written by storage 'sqlite', not 'memory'",
        ),
    ],
)
def test_changed_storage_backend_is_rejected_by_name(flags: list[str], told: str, data_dir: Path) -> None:
    before = digests(data_dir)
    for result in (serve(data_dir, *flags), CliRunner().invoke(main, ["check", str(data_dir), *flags])):
        assert result.exit_code == 1
        assert told in result.output
        assert digests(data_dir) == before
    assert len(read_back(settings(data_dir))) == 8


# After a kill: the journal that it left must still be there for people who examine the damage.


@pytest.fixture
def killed(killed_once: Path, disk: Path) -> Path:
    return Path(shutil.copytree(killed_once, disk / "data"))


def digests_but_lock(data_dir: Path) -> dict[str, str]:
    """The lock file names the killed process; a start that takes and releases the lock empties the file."""
    return {name: digest for name, digest in digests(data_dir).items() if name != "lock"}


@pytest.mark.long
@pytest.mark.parametrize("case", CASES)
def test_killed_and_corrupted_member_is_left_unchanged(case: str, killed: Path) -> None:
    damage, told = CASES[case]
    damage(killed)
    before = digests_but_lock(killed)
    result = serve(killed)
    assert result.exit_code == 1
    for words in told:
        assert words in result.output
    assert digests_but_lock(killed) == before


@pytest.mark.parametrize("missing", ["log", "state.db", "state.db*"])
def test_killed_member_with_a_missing_store_is_left_unchanged(missing: str, killed: Path) -> None:
    if missing == "log":
        shutil.rmtree(killed / "log")
    else:
        for path in killed.glob(missing):
            path.unlink()
    before = digests_but_lock(killed)
    result = serve(killed)
    assert result.exit_code == 1
    assert re.search("do not belong together|state store is empty|its -wal exists", result.output)
    assert digests_but_lock(killed) == before


def test_killed_member_is_checked_without_changes_and_then_starts(killed: Path) -> None:
    assert (killed / "state.db-wal").stat().st_size > 0, "the kill left no journal"
    before = digests_but_lock(killed)
    result = CliRunner().invoke(main, ["check", str(killed)])
    assert result.exit_code == 0, result.output
    assert "no problems found" in result.output
    assert digests_but_lock(killed) == before
    assert len([key for key in read_back(settings(killed)) if key.startswith(b"log/")]) == 50
    assert not (killed / "state.db-wal").exists()


def test_state_of_another_member_is_rejected_and_nothing_is_changed(killed: Path) -> None:
    (killed / "member").write_text("member 7\ncluster 9\n")
    before = digests_but_lock(killed)
    result = serve(killed)
    assert result.exit_code == 1
    assert "belongs to another member" in result.output
    assert digests_but_lock(killed) == before
