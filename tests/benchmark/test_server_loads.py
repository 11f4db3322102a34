"""The loads with watches and leases really do the work that is counted, and rows show ratios within a round."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.benchmark import leasing, watching
from tests.benchmark.load import LoadError, Result
from tests.benchmark.rows import Row, cost, in_turns
from tests.benchmark.tally import Tally
from tests.servers import Server, require_tool, running, trimaran

pytestmark = pytest.mark.long


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with running(trimaran(tmp_path / "member", "--log-level", "warn")) as running_server:
        yield running_server


def test_every_watcher_receives_every_write_and_leases_are_renewed(server: Server, tmp_path: Path) -> None:
    require_tool("h2load")
    reported = watching.delivered(server, 12, 100, tmp_path)
    assert reported.rate > 0
    assert watching.beside_idle(server, 30, 100, tmp_path).rate > 0
    leasing.grant(server, 25)
    kept = leasing.kept_alive(server, 25, 0.0)
    assert kept.rate > 0
    assert kept.p99_ms is not None
    with pytest.raises(LoadError):
        leasing.kept_alive(server, 26, 0.0)


def test_a_stream_ended_by_the_server_fails_the_load(server: Server) -> None:
    with Tally(server.address, watching.PATH + "Nothing") as stream, pytest.raises(LoadError, match="ended"):
        _receive_for_ever(stream)


def _receive_for_ever(stream: Tally) -> None:
    while True:
        stream.receive()


def test_a_marker_split_across_reads_is_counted_once() -> None:
    stream = Tally.__new__(Tally)
    stream.received = bytearray()
    counts = []
    for piece in (b"a", b"bcxab", b"c", b"", b"abc"):
        stream.received += piece
        counts.append(stream.count(b"abc"))
    assert counts == [0, 1, 1, 0, 1]


def test_ratios_are_taken_within_a_round() -> None:
    rates = iter([100.0, 50.0, 200.0, 300.0])
    load = lambda: Result(next(rates), 1.0)  # noqa: E731
    (row,) = in_turns("Put", "1x1", {"3.4": load}, load, 2)
    assert row.ratios == [0.5, 1.5]
    assert "1.00" in row.line()
    assert "0.50 to 1.50" in row.line()
    assert cost(row, [200.0, 200.0], [100.0, 300.0]) == "etcd +25.0%, ours +25.0%"


def test_a_row_without_latencies_has_no_p99() -> None:
    assert Row("Put", "1x1", "3.4", [Result(1.0)], [Result(2.0)]).p99_ms() is None
