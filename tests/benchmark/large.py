"""`python -m tests.benchmark.large`: stores whose values do not fit in the cache.

`compare` alternates with etcd. `limit` fills a member, restarts it and adds a second one, each with its heap capped
(RLIMIT_DATA), and repeats that for each `--keys`. Needs Linux, Go, and about three times the data in free disk space.
"""

from __future__ import annotations

import json
import re
import resource
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from tests.benchmark.load import LoadError
from tests.benchmark.stalls import SOURCE
from tests.servers import Server, etcd, free_port, go_program, trimaran
from tests.system.cluster.client import Client
from tests.system.cluster.harness import wait_for

MIB = 1024 * 1024
_QUOTA = ("--quota-backend-bytes", str(64 * 1024**3))
_WITHIN_S = 3600


@contextmanager
def workplace(parent: Path) -> Iterator[tuple[Path, Path]]:
    """A folder, and the load program."""
    with tempfile.TemporaryDirectory(prefix=".bench-large", dir=parent) as folder:
        yield Path(folder).absolute(), go_program(SOURCE, Path(folder, "load").absolute())


def run(load: Path, server: Server, keys: int, work: str) -> dict[str, float]:
    command = [load, "-endpoints", server.url, "-pid", str(server.process.pid), "-keys", str(keys), "-only", work]
    done = subprocess.run(command, capture_output=True, text=True, timeout=_WITHIN_S, check=False)
    if done.returncode or (found := json.loads(done.stdout)).get("failed"):
        raise LoadError(f"{work} at {server.kind}: {done.stdout}{done.stderr[-500:]}\n{server.log_tail()}")
    return found


def memory_mib(server: Server, field: str = "RssAnon") -> float:
    return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{server.process.pid}/status").read_text())[1]) / 1024


def start(server: Server, cap_bytes: int = 0) -> float:
    """Returns the seconds until the first linearizable read, which the health check makes."""
    began = time.monotonic()
    server.launch()
    if cap_bytes:
        resource.prlimit(server.process.pid, resource.RLIMIT_DATA, (cap_bytes, cap_bytes))
    wait_for("a read", lambda: server.process.poll() is not None or server.healthy(), _WITHIN_S)
    server.wait_healthy()
    return time.monotonic() - began


def disk_mib(server: Server) -> float:
    return max(path.stat().st_size for path in (server.directory / "data").rglob("*db")) / MIB


@click.group()
def main() -> None:
    """Measure stores with values of 2 KB that do not fit in the cache."""


@main.command()
@click.option("--keys", type=int, default=1_000_000, show_default=True)
@click.option("--cache-mib", type=int, default=64, show_default=True)
@click.option("--rounds", type=int, default=3, show_default=True)
@click.option("--etcd", "program", default="etcd", show_default=True)
@click.option("--dir", "parent", type=click.Path(path_type=Path), default=Path())
def compare(keys: int, cache_mib: int, rounds: int, program: str, parent: Path) -> None:
    with workplace(parent) as (folder, load), ExitStack() as stack:
        servers = [
            etcd(folder / "etcd", *_QUOTA, program=program),
            trimaran(folder / "trimaran", *_QUOTA, "--value-cache-bytes", str(cache_mib * MIB)),
        ]

        def row(name: str, measure: Callable[[Server], float], times: int = rounds) -> None:
            theirs, ours = zip(*([measure(server) for server in servers] for _ in range(times)), strict=True)
            ratios = sorted(mine / other for mine, other in zip(ours, theirs, strict=True))
            figures = f"{statistics.median(theirs):10,.1f}{statistics.median(ours):10,.1f}{max(ours):10,.1f}"
            click.echo(f"{name:36}{figures}{statistics.median(ratios):8.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")

        def restart(server: Server) -> float:
            server.stop()
            return start(server)

        click.echo(f"{'':36}{'etcd':>10}{'trimaran':>10}{'highest':>10}{'ratio':>8}")
        for server in servers:
            stack.callback(server.kill)
            start(server)
        row("fill, s", lambda server: run(load, server, keys, "fill")["seconds"], 1)
        row("anonymous memory after that, MiB", memory_mib, 1)
        row("state file, MiB", disk_mib, 1)
        row("start, s", restart)
        row("anonymous memory after that, MiB", memory_mib, 1)
        row("longest wait beside a full list, ms", lambda server: run(load, server, keys, "list")["wait_ms"])
        row("Get of random keys, 100x10, per s", lambda server: run(load, server, keys, "get")["rate"])
        row("Put of random keys, 100x10, per s", lambda server: run(load, server, keys, "put")["rate"])
        row("anonymous memory after that, MiB", memory_mib, 1)


@main.command()
@click.option("--keys", "sizes", type=int, multiple=True, default=[1_000_000, 5_000_000], show_default=True)
@click.option("--cap-mib", type=int, default=3072, show_default=True)
@click.option("--dir", "parent", type=click.Path(path_type=Path), default=Path())
def limit(sizes: tuple[int, ...], cap_mib: int, parent: Path) -> None:
    with workplace(parent) as (folder, load):
        for keys in sizes:
            _grow(folder / "members", load, keys, cap_mib * MIB)
            shutil.rmtree(folder / "members")


def _grow(folder: Path, load: Path, keys: int, cap_bytes: int) -> None:
    peers = {name: f"http://127.0.0.1:{free_port()}" for name in ("first", "second")}

    def member(name: str, names: list[str], *flags: str) -> Server:
        own = ("--name", name, "--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name])
        cluster = ("--initial-cluster", ",".join(f"{each}={peers[each]}" for each in names))
        # What the default would be in a container with this limit.
        return trimaran(folder / name, *own, *cluster, *_QUOTA, "--value-cache-bytes", str(cap_bytes // 4), *flags)

    def report(step: str, seconds: float, server: Server) -> None:
        memory = f"{memory_mib(server):6,.0f} MiB anonymous, peak resident {memory_mib(server, 'VmHWM'):6,.0f}"
        click.echo(f"{keys:10,} keys: {step:14}{seconds:7.1f} s, {memory}, state file {disk_mib(server):7,.0f} MiB")

    first, second = member("first", ["first"]), member("second", list(peers), "--initial-cluster-state", "existing")
    with ExitStack() as stack:
        stack.callback(first.kill)
        stack.callback(second.kill)
        start(first, cap_bytes)
        report("fill", run(load, first, keys, "fill")["seconds"], first)
        first.stop()
        report("restart", start(first, cap_bytes), first)
        with Client(first.address) as client:
            client.member_add(peers["second"], learner=True)
        second.command += ["--learner-mode", "read-only"]
        seconds = start(second, cap_bytes)
        report("add a member", seconds, second)
        report("its sender", seconds, first)
        run(load, second, keys, "get")


if __name__ == "__main__":
    main()
