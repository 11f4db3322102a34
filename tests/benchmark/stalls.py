"""How long small requests wait during heavy operations: `python -m tests.benchmark --stalls SHAPE`.

go_stalls sends the load. Each round starts new servers, of etcd and of trimaran alternately.
"""

from __future__ import annotations

import json
import shutil
import statistics
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.benchmark import cluster
from tests.benchmark.load import LoadError
from tests.servers import Server, etcd, trimaran

SOURCE = Path(__file__).parent / "go_stalls"
_FLAGS = ("--quota-backend-bytes", str(8 * 1024**3))
_LOAD_TIMEOUT_S = 1800


class Data(NamedTuple):
    keys: int
    value_bytes: int
    members: int = 1


SHAPES = {
    "100k": Data(100_000, 2048),
    "400k": Data(400_000, 2048),
    "small": Data(400_000, 32),
    "large": Data(200, 1_000_000),
    "cluster": Data(300_000, 2048, members=3),
}

#: The results of go_stalls, by operation.
Run = dict[str, dict[str, float]]


def compare(load: Path, data: Data, programs: Mapping[str, str], rounds: int, folder: Path) -> dict[str, list[Run]]:
    """The runs of each etcd, by version, and of trimaran. Raises LoadError if a heavy operation fails."""
    runs: dict[str, list[Run]] = {label: [] for label in (*programs, cluster.OURS)}
    for _ in range(rounds):
        for label, found in runs.items():
            found.append(_run(load, data, _servers(label, programs.get(label, ""), data.members, folder)))
            shutil.rmtree(folder)
    return runs


def _servers(label: str, program: str, members: int, folder: Path) -> list[Server]:
    if members > 1:
        servers = cluster.trio(label, program, folder)
    else:
        servers = [etcd(folder, program=program) if program else trimaran(folder, "--log-level", "warn")]
    for server in servers:
        server.command += _FLAGS
    return servers


def _run(load: Path, data: Data, servers: list[Server]) -> Run:
    """Heavy operations go to the leader, and small requests to all members."""
    with cluster.started(servers) as (leader, _):
        urls = [leader.url, *(server.url for server in servers if server is not leader)]
        command = [str(load), "-endpoints", ",".join(urls), "-pid", str(leader.process.pid)]
        command += ["-keys", str(data.keys), "-value-bytes", str(data.value_bytes)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=_LOAD_TIMEOUT_S, check=False)
    if done.returncode:
        raise LoadError(f"{leader.kind}: {done.stdout}{done.stderr[-500:]}\n{leader.log_tail()}")
    return {found.pop("name"): found for found in map(json.loads, done.stdout.splitlines())}


def lines(data: Data, runs: Mapping[str, Sequence[Run]]) -> Iterator[str]:
    """A table with the longest wait of each round, the median duration and extra memory, and the sums of failures."""
    yield f"{data.keys:,} values of {data.value_bytes:,} bytes, members: {data.members}"
    yield f"{'':40}{'':9}{'longest wait, ms':>22}{'seconds':>9}{'extra MB':>10}{'failed':>8}{'elections':>11}"
    for name in runs[cluster.OURS][0]:
        for label, each in runs.items():
            found = [run[name] for run in each]
            waits = ", ".join(f"{one['wait_ms']:.0f}" for one in found)
            seconds, extra = (statistics.median(one[key] for one in found) for key in ("seconds", "extra_bytes"))
            failed, elections = (sum(one[key] for one in found) for key in ("failed", "elections"))
            yield f"{name:40}{label:9}{waits:>22}{seconds:9.2f}{extra / 1e6:10.0f}{failed:8}{elections:11}"
