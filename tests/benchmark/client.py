"""`python -m tests.benchmark.client`: trimaran's client, those on PyPI and bare grpcio, against one etcd server.

Owns the processes of the libraries (library.py), the order of rounds, and the check that the work was done. Each
library has one connection and its own process, and is idle while another one is measured.
"""

from __future__ import annotations

import json
import os
import platform
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from importlib.metadata import version
from pathlib import Path
from typing import Any

import click
import grpc

from tests.benchmark import load
from tests.benchmark.library import LIBRARIES
from tests.benchmark.work import FAMILY, KEY, VALUE
from tests.servers import REPOSITORY, Server, etcd, running
from trimaran.api.messages import PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest

#: etcd3 0.12 has generated code that works only with protobuf's Python implementation.
_ENVIRONMENTS = {"etcd3": {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}}
_CALIBRATION_REQUESTS = 400
_EVENTS_A_TXN = 100


@dataclass(frozen=True)
class Row:
    """A kind of request, and how many run at the same time."""

    work: str
    tasks: int

    @property
    def name(self) -> str:
        what = {"put": "Put", "get": "Range of one key", "renew": "Lease renewal"}[self.work]
        return f"{what}, {'one at a time' if self.tasks == 1 else f'{self.tasks} at a time'}"


@dataclass(frozen=True)
class Events:
    """The events of one watch, `a_revision` in each revision. h2load writes the keys over a separate connection."""

    a_revision: int

    @property
    def name(self) -> str:
        return f"Watch, {self.a_revision} event{'s' * (self.a_revision > 1)} a revision"

    def write(self, server: Server, events: int, folder: Path) -> None:
        puts = [PutRequest(key=b"%s%04d" % (FAMILY.encode(), n), value=VALUE) for n in range(self.a_revision)]
        txn = TxnRequest(success=[RequestOp(request_put=put) for put in puts])
        work = load.Work(self.name, "/etcdserverpb.KV/Txn", txn, writes=1)
        load.run(server.url, work, load.Shape(1, 20), events // self.a_revision, folder)


ROWS = (Row("put", 1), Row("put", 100), Row("get", 1), Row("get", 100), Row("renew", 1))
WATCHES = (Events(1), Events(_EVENTS_A_TXN))
#: Events of a load for each second that it should last; on two cores the writer cannot do many more.
_EVENTS_A_SECOND = {1: 10_000, _EVENTS_A_TXN: 40_000}


@dataclass(frozen=True)
class Measurement:
    """Requests or events per second, and the processor time of each in the client's process, in microseconds."""

    rate: float
    cpu_us: float


class Library:
    """A running process with one library."""

    def __init__(self, name: str, server: Server) -> None:
        self.name = name
        self._server = server
        self._process = subprocess.Popen(
            [sys.executable, "-m", "tests.benchmark.library", name, server.address],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=REPOSITORY,
            env={**os.environ, **_ENVIRONMENTS.get(name, {})},
            text=True,
        )
        self._read()

    def load(self, row: Row, requests: int) -> Measurement:
        """Run one load. Raises LoadError if the store did not make the expected number of revisions."""
        before = revision(self._server)
        self._tell(row.work, requests, row.tasks)
        figure = self._figure(requests)
        made = revision(self._server) - before
        if made != (requests if row.work == "put" else 0):
            raise load.LoadError(f"{self.name}: {requests} requests of {row.work} made {made} revisions")
        return figure

    def watch(self, events: Events, count: int, folder: Path) -> Measurement:
        self._tell("watch", count, 1)
        self._read()
        events.write(self._server, count, folder)
        return self._figure(count)

    def _figure(self, count: int) -> Measurement:
        response = self._read()
        return Measurement(count / response["seconds"], response["cpu_s"] / count * 1e6)

    def _tell(self, *command: Any) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps(command) + "\n")
        self._process.stdin.flush()

    def _read(self) -> dict[str, float]:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise load.LoadError(f"{self.name} exited with {self._process.wait()}; see its error output")
        response: dict[str, float] = json.loads(line)
        return response

    def stop(self) -> None:
        """Close the process's input, which makes it exit."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(30)
        finally:
            self._process.kill()
            with self._process:  # waits for the process, and closes the pipes
                pass


@contextmanager
def started(name: str, server: Server) -> Iterator[Library]:
    library = Library(name, server)
    try:
        yield library
    finally:
        library.stop()


@dataclass
class Table:
    """The results of one kind of request: {library: one for each round}."""

    name: str
    figures: dict[str, list[Measurement]] = field(default_factory=dict)

    def lines(self) -> list[str]:
        """For each library its rate, and trimaran's rate divided by it: the median of the rounds, and the range."""
        ours = [name for name in self.figures if name.startswith("trimaran")]
        heads = "".join(f"{name.removeprefix('trimaran-') + ' /':>28}" for name in ours)
        lines = [f"{self.name:30} {'a second':>9} {'lowest to highest':>19} {'cpu us':>7}{heads}"]
        for name, results in self.figures.items():
            rates = [figure.rate for figure in results]
            cpu_us = statistics.median(figure.cpu_us for figure in results)
            spread = f"{min(rates):.0f} to {max(rates):.0f}"
            shown = "".join(f"{'' if name in ours else self._ratio(own, name):>28}" for own in ours)
            lines.append(f"  {name:28} {statistics.median(rates):9.0f} {spread:>19} {cpu_us:7.1f}{shown}".rstrip())
        return lines

    def _ratio(self, ours: str, theirs: str) -> str:
        pairs = zip(self.figures[ours], self.figures[theirs], strict=True)
        ratios = [own.rate / other.rate for own, other in pairs]
        return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def revision(server: Server) -> int:
    with grpc.insecure_channel(server.address) as channel:
        response = channel.unary_unary("/etcdserverpb.KV/Range")(RangeRequest(key=b"nothing").SerializeToString())
    return int(RangeResponse.FromString(response).header.revision)


def prepare(server: Server) -> None:
    """Create the key that is read."""
    with grpc.insecure_channel(server.address) as channel:
        put = PutRequest(key=KEY.encode(), value=VALUE)
        channel.unary_unary("/etcdserverpb.KV/Put")(put.SerializeToString())


def compare(libraries: list[Library], row: Row, rounds: int, seconds: float) -> Table:
    counts = {}
    for library in libraries:
        first = library.load(row, max(row.tasks, _CALIBRATION_REQUESTS))
        counts[library.name] = max(row.tasks, round(first.rate * seconds))
    table = Table(row.name, {library.name: [] for library in libraries})
    for _ in range(rounds):
        for library in libraries:
            table.figures[library.name].append(library.load(row, counts[library.name]))
    return table


def compare_watches(libraries: list[Library], events: Events, rounds: int, count: int, folder: Path) -> Table:
    table = Table(events.name, {library.name: [] for library in libraries})
    for _ in range(rounds):
        for library in libraries:
            table.figures[library.name].append(library.watch(events, count, folder))
    return table


def show(table: Table) -> None:
    click.echo("\n" + "\n".join(table.lines()))


@click.command()
@click.option("--quick", is_flag=True, help="Three rounds of half a second: about two minutes.")
@click.option("--rounds", type=int, help="Rounds of each workload.  [default: 3 quick, 7 full]")
@click.option("--seconds", type=float, help="Length of a load.  [default: 0.5 quick, 2 full]")
@click.option("--library", "names", multiple=True, type=click.Choice(list(LIBRARIES)), help="Only these.")
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench"), help="A directory on the disk to test."
)
def main(quick: bool, rounds: int | None, seconds: float | None, names: tuple[str, ...], folder: Path) -> None:
    """Compare ratios within one run on one machine; requests per second alone say little."""
    rounds, seconds = rounds or (3 if quick else 7), seconds or (0.5 if quick else 2.0)
    versions = ", ".join(
        f"{name} {version(name)}" for name in ("grpcio", "protobuf", "etcd3", "aetcd", "trio", "anyio")
    )
    click.echo(f"Python {platform.python_version()}; {versions}; {os.cpu_count()} cores; {rounds} rounds")
    folder.mkdir(exist_ok=True, parents=True)
    own = Path(tempfile.mkdtemp(prefix="client-", dir=folder.absolute()))
    try:
        with running(etcd(own / "etcd")) as server, ExitStack() as stack:
            prepare(server)
            libraries = [stack.enter_context(started(name, server)) for name in names or LIBRARIES]
            for row in ROWS:
                show(compare(libraries, row, rounds, seconds))
            for events in WATCHES:
                count = round(_EVENTS_A_SECOND[events.a_revision] * seconds / _EVENTS_A_TXN) * _EVENTS_A_TXN
                show(compare_watches(libraries, events, rounds, count, own))
    except load.LoadError as error:
        raise click.ClickException(str(error)) from error
    finally:
        shutil.rmtree(own, ignore_errors=True)


if __name__ == "__main__":
    main()
