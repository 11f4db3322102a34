"""`python -m tests.benchmark.million`: writes over PostgreSQL with a million keys, compared with a small cluster.

The speed of a shared machine varies by more than the effect being measured. So the clusters take turns twice a second:
one runs, and the other is paused with its database and its load. Each pays for its own snapshots that way. Each round
has a new small cluster; the large one is kept. The defaults take it through the writes between two of its snapshots.
With `--same-postgres`, vacuum and checkpoints of the large one also run in the turns of the small one.
`--keys 0 --rounds 1` compares two equal clusters, which shows the noise.
Needs Go and PostgreSQL. TRIMARAN_SITE selects a build other than this checkout.
"""

from __future__ import annotations

import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path

import click

from tests.benchmark.orders import WORKS, over_postgresql, running
from tests.plugins.order.server import Postgres, one_postgres
from tests.servers import Server, go_program
from tests.system.cluster.client import Client

TURN_S = 0.5
CLIENTS = 64


@dataclass
class Side:
    """Three members and their PostgreSQL server."""

    postgres: Postgres
    servers: list[Server]
    client: Client
    load: subprocess.Popen[bytes] | None = None
    compacted: int = 0

    @contextmanager
    def loaded(self, program: Path, work: str) -> Iterator[None]:
        endpoints = ",".join(server.address for server in self.servers)
        with subprocess.Popen([program, endpoints, str(CLIENTS), "86400", work]) as self.load:
            try:
                yield
            finally:
                self.load.kill()

    def revision(self) -> int:
        if self.load.poll() is not None:
            raise click.ClickException("a write has failed")
        return self.client.range(b"none", timeout_s=30).header.revision

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)
        self.postgres.pause()

    def resume(self) -> None:
        self.postgres.resume()
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        for process in (self.load, *(server.process for server in self.servers)):
            process.send_signal(number)

    def run(self, compact: int) -> int:
        """Let the load write for a turn, and compact if that is due. Returns the revision."""
        time.sleep(TURN_S)
        revision = self.revision()
        if 0 < compact <= revision - self.compacted:
            self.client.compact(revision)
            self.compacted = revision
        return revision

    def turn(self, compact: int) -> tuple[int, float]:
        """Run for one turn. Returns the revision at its end, and its length in seconds."""
        began = time.monotonic()
        self.resume()
        revision = self.run(compact)
        self.pause()
        return revision, time.monotonic() - began


@contextmanager
def paused_side(folder: Path, postgres: Postgres, program: Path, keys: int, compact: int) -> Iterator[Side]:
    postgres.resume()
    with running(over_postgresql(folder, postgres)) as servers, Client(servers[0].address) as client:
        side = Side(postgres, servers, client)
        with side.loaded(program, "create"):
            while side.revision() < keys:
                side.run(compact)
            side.compacted = side.revision()
            side.pause()
        yield side


def rates(large: Side, small: Side, writes: int, compact: int) -> list[float]:
    """Writes per second of both, until the small one has made `writes`. The first turn only warms up."""
    turns = []
    while len(turns) < 2 or turns[-1][1][0] - turns[0][1][0] < writes:
        turns.append((large.turn(compact), small.turn(compact)))
    return [(own[-1][0] - own[0][0]) / sum(took for _, took in own[1:]) for own in zip(*turns, strict=True)]


@click.command()
@click.option("--work", type=click.Choice(WORKS), default="create", show_default=True)
@click.option("--keys", type=int, default=1_000_000, show_default=True, help="Keys that the large cluster begins with.")
@click.option("--beside", type=int, default=0, show_default=True, help="Keys that each small cluster begins with.")
@click.option("--writes", type=int, default=200_000, show_default=True, help="Writes of a cluster in a round.")
@click.option("--rounds", type=int, default=6, show_default=True)
@click.option(
    "--compact", type=int, default=0, help="Compact after this many writes; 0 for never. Use with --rounds 1."
)
@click.option("--same-postgres", is_flag=True, help="Put all clusters on one server, so that they share its upkeep.")
def main(work: str, keys: int, beside: int, writes: int, rounds: int, compact: int, same_postgres: bool) -> None:
    ratios = []
    with tempfile.TemporaryDirectory() as made, ExitStack() as stack:
        program = go_program(Path(__file__).parent / "go_writers", Path(made) / "writers")
        databases = cycle(
            stack.enter_context(one_postgres(fsync="on", max_connections=str(20 * (rounds + 1))))
            for _ in range(1 if same_postgres else rounds + 1)
        )
        *others, large = [
            stack.enter_context(paused_side(Path(made) / f"c{number}", next(databases), program, size, compact))
            for number, size in enumerate([beside] * rounds + [keys])
        ]
        for small in others:
            # Both get a new load: Go collects its garbage less often in an old one.
            with large.loaded(program, work), small.loaded(program, work):
                full, new = rates(large, small, writes, compact)
            ratios.append(full / new)
            click.echo(f"large: {full:,.0f} a second, small: {new:,.0f} ({full / new:.3f})")
    click.echo(f"{work}: {statistics.mean(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f})")


if __name__ == "__main__":
    main()
