"""`python -m tests.benchmark.orders`: three members on one PostgreSQL server, three Raft members, and kine.

64 clients of etcd's Go library write through all three. Needs Go and PostgreSQL; `--kine` is the path of a built
github.com/k3s-io/kine. All processes and the load share the machine. TRIMARAN_SITE selects another build.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import click

from tests.benchmark.cluster import members
from tests.plugins.order.server import Postgres, one_postgres
from tests.servers import Server, free_port, go_program
from tests.system.cluster.harness import wait_for

WORKS = ("create", "update", "put")
OURS = (sys.executable, "-m", "trimaran", "serve")


@contextmanager
def running(servers: list[Server]) -> Iterator[list[Server]]:
    """Members of a Raft cluster wait for each other, so all are launched first."""
    try:
        for server in servers:
            server.launch()
        for server in servers:
            wait_for(f"{server.kind} at {server.url} answers", server.healthy)
        yield servers
    finally:
        for server in servers:
            server.kill()


def raft(folder: Path, _: Postgres) -> list[Server]:
    return members("raft", list(OURS), folder, "--log-level", "warn")


def over_postgresql(folder: Path, postgres: Postgres) -> list[Server]:
    order = (
        "--order",
        "postgresql",
        "--order-option",
        f"dsn={postgres.dsn()}",
        "--order-option",
        f"schema={folder.name}",
    )
    return members("postgresql", list(OURS), folder, *order, "--log-level", "warn")


def kine(folder: Path, postgres: Postgres, program: str) -> list[Server]:
    """The first one creates the tables, and the others fail if they start at the same time."""
    database = folder.name.replace("-", "_")
    postgres.sql(f"CREATE DATABASE {database}")
    dsn = f"postgres://postgres@127.0.0.1:{postgres.port}/{database}?sslmode=disable"
    servers = []
    for number in range(3):
        port = free_port()
        command = [program, "--endpoint", dsn, "--listen-address", f"127.0.0.1:{port}", "--metrics-bind-address", "0"]
        servers.append(KineServer("kine", command, f"http://127.0.0.1:{port}", folder / str(number)))
    servers[0].start()
    servers[0].kill()
    return servers


class KineServer(Server):
    def healthy(self) -> bool:
        """It has no /health."""
        asked = [sys.executable, "-m", "trimaran", "get", "compact_rev_key", "--endpoints", self.url]
        return subprocess.run(asked, capture_output=True, check=False, timeout=30).returncode == 0


def rate(load: Path, servers: list[Server], clients: int, seconds: int, work: str) -> tuple[float, float]:
    endpoints = ",".join(server.address for server in servers)
    command = [str(load), endpoints, str(clients), str(seconds), work]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=10 * seconds + 60)
    if done.returncode:
        raise click.ClickException(f"{work} at {servers[0].kind}: {done.stderr.strip()}")
    a_second, p99_ms = done.stdout.split()
    return float(a_second), float(p99_ms)


@click.command()
@click.option("--rounds", type=int, default=5, show_default=True)
@click.option("--seconds", type=int, default=4, show_default=True, help="Length of a load.")
@click.option("--clients", type=int, default=64, show_default=True)
@click.option("--kine", "kine_program", default="", help="Path of a kine binary to compare with.")
def main(rounds: int, seconds: int, clients: int, kine_program: str) -> None:
    kinds: dict[str, Callable[[Path, Postgres], list[Server]]] = {
        "postgresql": over_postgresql,
        "raft": raft,
    }
    if kine_program:
        kinds["kine"] = partial(kine, program=kine_program)
    found: dict[tuple[str, str], list[tuple[float, float]]] = {}
    with (
        tempfile.TemporaryDirectory(dir=Path.cwd()) as made,
        one_postgres(fsync="on", max_connections="200") as postgres,
    ):
        load = go_program(Path(__file__).parent / "go_writers", Path(made) / "writers")
        for number in range(rounds):
            for kind, make in kinds.items():
                with running(make(Path(made) / f"{kind}-{number}", postgres)) as servers:
                    for work in WORKS if kind != "kine" else WORKS[:2]:
                        found.setdefault((kind, work), []).append(rate(load, servers, clients, seconds, work))
    for line in table(found, list(kinds)):
        click.echo(line)


def table(found: Mapping[tuple[str, str], list[tuple[float, float]]], kinds: list[str]) -> Iterator[str]:
    """Medians; the ratios are taken within each round."""
    yield (
        "| | "
        + " | ".join(f"{kind}, a second (p99 ms)" for kind in kinds)
        + " | "
        + " | ".join(f"postgresql / {kind}" for kind in kinds[1:])
        + " |"
    )
    yield "|---" * (2 * len(kinds)) + "|"
    for work in WORKS:
        cells = []
        for kind in kinds:
            seen = found.get((kind, work))
            cells.append(f"{_median(seen, 0):,.0f} ({_median(seen, 1):.0f})" if seen else "")
        for kind in kinds[1:]:
            pairs = list(zip(found["postgresql", work], found.get((kind, work), ()), strict=False))
            ratios = sorted(own[0] / other[0] for own, other in pairs)
            cells.append(f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})" if ratios else "")
        yield f"| {work} | " + " | ".join(cells) + " |"


def _median(seen: list[tuple[float, float]], at: int) -> float:
    return statistics.median(each[at] for each in seen)


if __name__ == "__main__":
    main()
