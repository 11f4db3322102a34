"""Memory and start-up: a server's and an embedded node's, empty and with many keys of 256 bytes."""

from __future__ import annotations

import shutil
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.benchmark.embedded import embedded
from tests.benchmark.load import MANY, LoadError
from tests.benchmark.store import fill, revision
from tests.servers import Server, etcd, trimaran

#: Number of starts for each median: etcd's time varies most, by an election timeout.
_STARTS = 3


def sizes(folder: Path, program: str | None, keys: int) -> dict[str, dict[str, float]]:
    """Resident memory with this many keys, and the time from start to the first response, without and with them."""
    found = {
        server.kind: _server_sizes(server, keys)
        for server in (etcd(folder / "etcd-m", program=program), trimaran(folder / "trimaran-m"))
    }
    found["embedded"] = _embedded_sizes(folder, keys)
    for server in ("etcd-m", "trimaran-m", "embedded-m"):
        shutil.rmtree(folder / server)
    return found


def lines(found: dict[str, dict[str, float]]) -> list[str]:
    shown = []
    for name, theirs in found["etcd"].items():
        ours = [f"{kind} {own[name]:8.2f} ({own[name] / theirs:.2f})" for kind, own in found.items() if kind != "etcd"]
        shown.append(f"{name:28} etcd {theirs:8.2f}   {'   '.join(ours)}")
    opened = found["embedded"]
    shown.append(
        f"open_node alone, to the first response: {opened['open_empty_s']:.2f} s, {opened['open_full_s']:.2f} s full"
    )
    return shown


def _server_sizes(server: Server, keys: int) -> dict[str, float]:
    def start() -> tuple[float, float]:
        seconds = _started_s(server)
        resident = resident_mib(server.process)
        server.stop()
        return seconds, resident

    empty = _median_start(start, lambda: shutil.rmtree(server.directory, ignore_errors=True))
    server.start()
    fill(server, MANY, keys)
    loaded = resident_mib(server.process)
    server.stop()
    full = _median_start(start, lambda: None)
    return {
        "start_empty_s": empty[0],
        "start_full_s": full[0],
        "resident_mib": loaded,
        "resident_after_restart_mib": full[1],
    }


def _embedded_sizes(folder: Path, keys: int) -> dict[str, float]:
    directory = folder / "embedded-m"

    def start() -> tuple[float, ...]:
        with embedded("trio", directory) as node:
            return node.started_s, resident_mib(node.process), node.opened_s

    empty = _median_start(start, lambda: shutil.rmtree(directory, ignore_errors=True))
    with embedded("trio", directory) as node:
        node.ask("fill", keys)
        loaded = resident_mib(node.process)
    full = _median_start(start, lambda: None)
    return {
        "start_empty_s": empty[0],
        "start_full_s": full[0],
        "resident_mib": loaded,
        "resident_after_restart_mib": full[1],
        "open_empty_s": empty[2],
        "open_full_s": full[2],
    }


def _median_start(start: Callable[[], tuple[float, ...]], before: Callable[[], None]) -> tuple[float, ...]:
    """The median of each measurement over a few starts."""
    taken = []
    for _ in range(_STARTS):
        before()
        taken.append(start())
    return tuple(map(statistics.median, zip(*taken, strict=True)))


def _started_s(server: Server) -> float:
    began = time.monotonic()
    server.start()
    revision(server)
    return time.monotonic() - began


def resident_mib(process: subprocess.Popen[Any] | None) -> float:
    assert process is not None
    for line in Path(f"/proc/{process.pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) / 1024
    raise LoadError(f"process {process.pid} has no resident memory")
