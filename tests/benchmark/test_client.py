"""The client's benchmarks run with every library and every fault, and print valid results. The test checks no speed."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.benchmark import client, failover
from tests.benchmark.failover_client import Loop
from tests.benchmark.library import LIBRARIES
from tests.benchmark.load import LoadError
from tests.servers import etcd, go_program, require_tool, running

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", LIBRARIES)
def test_a_small_load_and_a_small_watch_run_with_every_library(name: str, tmp_path: Path) -> None:
    require_tool("h2load")
    with running(etcd(tmp_path / "etcd")) as server:
        client.prepare(server)
        with client.started(name, server) as library:
            for row in client.ROWS:
                assert library.load(row, 120).rate > 0
            for events in client.WATCHES:
                assert library.watch(events, 400, tmp_path).rate > 0


def test_a_read_that_finds_nothing_does_not_count(tmp_path: Path) -> None:
    with (
        running(etcd(tmp_path / "etcd")) as server,
        client.started("trimaran-trio", server) as library,
        pytest.raises(LoadError),
    ):
        library.load(client.Row("get", 1), 1)


def test_a_table_shows_each_library_and_its_ratios_to_the_others() -> None:
    results = {"trimaran-trio": [200.0, 300.0, 100.0], "grpcio": [100.0, 100.0, 100.0]}
    table = client.Table(
        "Put", {name: [client.Measurement(rate, 1.0) for rate in rates] for name, rates in results.items()}
    )
    lines = table.lines()
    assert len(lines) == 3
    assert "200" in lines[1]
    assert "100 to 300" in lines[1]
    assert "2.00 (1.00 to 3.00)" in lines[2]


@pytest.mark.timeout(900)  # may download and compile etcd's Go client
def test_leader_and_follower_failures_are_measured(tmp_path: Path) -> None:
    go_program(failover.GO, tmp_path / "failover")
    arguments = ["--times", "1", "--settle", "1", "--cluster", "trimaran", "--dir", str(tmp_path)]
    done = CliRunner().invoke(failover.main, arguments, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    rows = [line for line in done.output.splitlines() if line.startswith("trimaran")]
    assert len(rows) == len(failover.FAULTS) * len(failover.CLIENTS) * 2


def test_a_gap_is_the_longest_time_between_two_successes_that_ends_after_the_fault() -> None:
    loop = Loop()
    loop.successes.extend([0, 9_000_000_000, 10_000_000_000, 13_000_000_000, 14_000_000_000])
    loop.failures.extend([1, 12_000_000_000])
    found = loop.between(10_500_000_000, 14_500_000_000)
    assert (found["gap_s"], found["last_ns"], found["failures"]) == (3.0, 14_000_000_000, 1)
    assert loop.between(10_500_000_000, 12_500_000_000)["gap_s"] == 2.5
