"""kill -9 at random moments, under load and during start: every acknowledged write is there, complete, at its revision.

TRIMARAN_KILLS sets the number of kills, TRIMARAN_FAULT_SEED their moments.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from pathlib import Path
from random import Random

import pytest

from tests.seeds import fault_seed
from tests.servers import Server, ServerFailedError, trimaran
from tests.system.durability.workload import Client, Ledger, Load, hash_kv, judge, unless_gone
from trimaran.api import messages as pb

pytestmark = pytest.mark.long

KILLS = int(os.environ.get("TRIMARAN_KILLS", "25"))
SEED = fault_seed()
WRITERS = 4
#: One round in this many also kills during the start, or compacts before the kill.
START_EVERY = 6
COMPACT_EVERY = 4


def check_command(server: Server, flags: tuple[str, ...] = ()) -> None:
    """`trimaran check` finds no problem."""
    done = subprocess.run(
        [sys.executable, "-m", "trimaran", "check", *flags, str(server.directory / "data")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def stop_in_order(server: Server, within_s: float = 10.0) -> int:
    """Stop the server with SIGTERM; returns the exit code."""
    assert server.process is not None
    server.process.terminate()
    code = server.process.wait(within_s)
    server.kill()
    return code


def kill_while_starting(server: Server, chance: Random) -> None:
    """The kill may also come before the process exists, or after the start: both are fine."""

    def kill() -> None:
        if server.process is not None:
            server.process.kill()

    timer = threading.Timer(chance.uniform(0.1, 1.2), kill)
    timer.start()
    try:
        server.start()
    except ServerFailedError:
        pass  # killed during its start, as intended
    timer.join()
    server.kill()


def kill_under_load(
    server: Server, ledgers: list[Ledger], chance: Random, compact: bool
) -> tuple[int, int, int] | None:
    """One round: writers, perhaps a compaction, then the kill. Returns a hash that the server gave before the kill."""
    client = Client(server.address)
    pause = threading.Event()
    hashed = None
    with Load(server.address, ledgers) as load:
        assert load.started.wait(30), server.log_tail()
        pause.wait(chance.uniform(0, 0.3))
        newest = max(max(ledger.acknowledged.values(), default=1) for ledger in ledgers)
        hashed = unless_gone(lambda: hash_kv(client, newest))
        if compact:
            request = pb.CompactionRequest(revision=chance.randint(newest // 2, newest))
            unless_gone(lambda: client.call("KV/Compact", request, pb.CompactionResponse))
        pause.wait(chance.uniform(0, 0.1))
        server.kill()
        load.join()
    client.close()
    return hashed  # type: ignore[no-any-return]


@pytest.mark.parametrize(
    "flags",
    [(), ("--log-storage", "sqlite"), ("--storage", "lmdb", "--log-storage", "lmdb")],
    ids=["segments", "sqlite", "lmdb"],
)
def test_acknowledged_writes_survive_kill_9(disk: Path, flags: tuple[str, ...]) -> None:
    """See etcd issues 13766 (apply skipped), 14370 (acknowledged before durable), 17780 (revision fell)."""
    chance = Random(SEED)
    # A small count, so that the log is also truncated between kills.
    # Not forked, because the kills are timed for a whole start, and the hashes must agree across hash seeds.
    server = trimaran(disk, "--snapshot-count", "500", *flags, may_fork=False)
    ledgers = [Ledger(writer) for writer in range(WRITERS)]
    hashes: list[tuple[int, int, int]] = []
    revision = 1
    kills = KILLS if not flags else max(3, KILLS // 8)
    try:
        for number in range(1, kills + 1):
            if number % START_EVERY == 0:
                kill_while_starting(server, chance)
            server.start()
            revision = examine(server, ledgers, hashes, chance, revision)
            hashed = kill_under_load(server, ledgers, chance, compact=number % COMPACT_EVERY == 0)
            if hashed is not None:
                hashes.append(hashed)
        server.start()
        examine(server, ledgers, hashes, chance, revision)
        assert stop_in_order(server) == 0, server.log_tail()
        check_command(server, flags)
    finally:
        server.kill()
    assert sum(len(ledger.acknowledged) for ledger in ledgers) > kills
    assert hashes


def examine(
    server: Server, ledgers: list[Ledger], hashes: list[tuple[int, int, int]], chance: Random, before: int
) -> int:
    client = Client(server.address)
    try:
        revision = judge(client, ledgers, chance)
        assert revision >= before
        for asked, compacted, value in hashes[-5:]:
            again = unless_gone(lambda asked=asked: hash_kv(client, asked))  # type: ignore[misc]
            # None: compacted since then. A hash is comparable only at the same compaction revision.
            assert again is None or again[1] != compacted or again[2] == value
        return revision
    finally:
        client.close()


def test_sigterm_under_load_exits_in_time_without_data_loss(disk: Path) -> None:
    server = trimaran(disk)
    ledgers = [Ledger(writer) for writer in range(WRITERS)]
    try:
        server.start()
        with Load(server.address, ledgers) as load:
            assert load.started.wait(30)
            assert stop_in_order(server) == 0, server.log_tail()
            load.join()
        check_command(server)
        server.start()
        examine(server, ledgers, [], Random(SEED), 1)
    finally:
        server.kill()
