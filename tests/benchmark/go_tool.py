"""The workloads of etcd's own benchmark tool, which writes many keys with clientv3; h2load repeats one request.

Build it from tools/benchmark of etcd's repository. Source: tools/benchmark/cmd, pkg/report/report.go (its output).
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.benchmark.load import LoadError, Result, Shape
from tests.benchmark.rows import Row, in_turns
from tests.servers import Server

_RATE = re.compile(r"Requests/sec:\s+([\d.]+)")
_P99 = re.compile(r"  99% in ([\d.]+) (ms|secs)")
_CALIBRATION_REQUESTS = 500
_KEYS = ("--key-space-size", "10000", "--val-size", "256")


@dataclass(frozen=True)
class GoWork:
    """`shape` is connections x clients on each. `total` is the flag for the number of requests, and `each` what one gives."""

    name: str
    shape: Shape
    words: tuple[str, ...]
    total: str = "--total"
    each: int = 1


WORKS = (
    GoWork("Go: put", Shape(1, 1), ("put", *_KEYS)),
    GoWork("Go: put", Shape(100, 10), ("put", *_KEYS)),
    GoWork("Go: txn of ten puts", Shape(10, 10), ("txn-put", "--txn-ops", "10", *_KEYS)),
    GoWork("Go: range", Shape(1, 1), ("range", "key")),
    GoWork("Go: range", Shape(10, 10), ("range", "key")),
    GoWork("Go: 1,000 watchers, events", Shape(1, 1), ("watch",), "--put-total", 1000),
    GoWork("Go: lease keepalive", Shape(10, 10), ("lease-keepalive",)),
    GoWork("Go: stm", Shape(10, 10), ("stm", "--keys", "1000")),
)


def rows(
    tool: Path,
    servers: Mapping[str, Server],
    ours: Server,
    rounds: int,
    seconds: float,
    wanted: Callable[[str], bool],
    place: str = "",
) -> Iterator[Row]:
    """`servers` are etcd servers by label. `place` follows the names."""
    for work in WORKS:
        name = f"{work.name}{place}"
        if wanted(name):
            theirs = {label: filling(tool, work, server, seconds) for label, server in servers.items()}
            yield from in_turns(name, str(work.shape), theirs, filling(tool, work, ours, seconds), rounds)


def filling(tool: Path, work: GoWork, server: Server, seconds: float) -> Callable[[], Result]:
    first = run_tool(tool, work, server, max(1, _CALIBRATION_REQUESTS // work.each))
    return partial(run_tool, tool, work, server, max(1, round(first.rate * seconds / work.each)))


def run_tool(tool: Path, work: GoWork, server: Server, count: int) -> Result:
    clients = work.shape.connections * work.shape.streams
    command = [str(tool), *work.words, work.total, str(count), "--endpoints", server.url]
    command += ["--conns", str(work.shape.connections), "--clients", str(clients)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    if done.returncode or "Error distribution" in done.stdout:
        raise LoadError(f"{work.name} at {server.kind}: {done.stdout[-500:]}{done.stderr[-500:]}")
    return result_of(done.stdout)


def result_of(text: str) -> Result:
    """The last summary of the tool's output: `watch` prints one for creating the watches too. Raises LoadError."""
    rates, latencies = _RATE.findall(text), _P99.findall(text)
    if not rates:
        raise LoadError(f"no rate in {text[-500:]!r}")
    if not latencies:
        return Result(float(rates[-1]))
    number, unit = latencies[-1]
    return Result(float(rates[-1]), float(number) * (1 if unit == "ms" else 1000))
