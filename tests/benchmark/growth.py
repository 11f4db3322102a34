"""`python -m tests.benchmark.growth`: plots of how the cost of a Put and of a Range grows with the size of the store.

Requests per second at 10^3 ... 10^6 keys, with 1 ... 10,000 watchers (of other keys), and with 1 ... 1,000 revisions
of each key; etcd and trimaran alternate at each point. The cost should be constant or logarithmic, so look at the shape
of the curves, not at their height.
"""

from __future__ import annotations

import json
import shutil
import statistics
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click
import grpc

from tests.benchmark.load import MANY, PUT, RANGE, VALUE, LoadError, Shape, Work
from tests.benchmark.plot import chart
from tests.benchmark.store import fill, load, prepare, requests_for, revision
from tests.benchmark.watching import watchers
from tests.servers import Server, etcd, require_tool, running, trimaran
from trimaran.api.messages import PutRequest, RangeRequest, RequestOp, TxnRequest

SHAPE = Shape(10, 10)
KEYS = (1_000, 10_000, 100_000, 1_000_000)
WATCHERS = (1, 10, 100, 1_000, 10_000)
REVISIONS = (1, 10, 100, 1_000)
#: Prefix of the keys that all get the same number of revisions. Loads read the first one, and write another key.
_AGED = b"benchmark/aged/"
_AGED_KEYS = 100

Lines = dict[str, list[tuple[float, float]]]


@click.command()
@click.option("--rounds", type=int, default=3, show_default=True, help="Rounds at each point.")
@click.option("--seconds", type=float, default=1.0, show_default=True, help="Length of a load.")
@click.option("--most", type=int, default=1_000_000, show_default=True, help="Maximum number of keys.")
@click.option("--out", type=click.Path(path_type=Path), default=Path(".bench-growth"), show_default=True)
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench"), help="A directory on the disk to test."
)
def main(rounds: int, seconds: float, most: int, out: Path, folder: Path) -> None:
    """Write growth-keys.svg, growth-watchers.svg and growth-revisions.svg, and their data as growth.json."""
    folder = folder.absolute()
    out.mkdir(parents=True, exist_ok=True)
    growth = Growth(rounds, seconds, folder)
    try:
        found = {
            "keys": growth.by_keys([keys for keys in KEYS if keys <= most]),
            "watchers": growth.by_watchers(WATCHERS),
            "revisions": growth.by_revisions(REVISIONS),
        }
    except LoadError as error:
        raise click.ClickException(str(error)) from error
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    for what, lines in found.items():
        (out / f"growth-{what}.svg").write_text(chart(*_LABELS[what], "requests a second", lines))
    (out / "growth.json").write_text(json.dumps(found, indent=1) + "\n")


_LABELS = {
    "keys": ("Put and Range, 10x10, as keys are added", "keys in the store"),
    "watchers": ("Put and Range, 10x10, beside watchers of other keys", "watchers"),
    "revisions": ("Put and Range, 10x10, of a key with many revisions", "revisions of each key"),
}


class Growth:
    def __init__(self, rounds: int, seconds: float, folder: Path) -> None:
        self._rounds = rounds
        self._seconds = seconds
        self._folder = folder

    @contextmanager
    def _servers(self) -> Iterator[list[Server]]:
        """A fresh etcd server with a quota large enough for the whole run, and a fresh trimaran server."""
        shutil.rmtree(self._folder, ignore_errors=True)
        quota = ("--quota-backend-bytes", str(8 << 30))
        with (
            running(etcd(self._folder / "etcd", *quota, program=require_tool("etcd"))) as reference,
            running(trimaran(self._folder / "trimaran", *quota, "--log-level", "warn")) as ours,
        ):
            for server in (reference, ours):
                prepare(server, 100)
            yield [reference, ours]

    def by_keys(self, counts: list[int]) -> Lines:
        lines: Lines = {}
        with self._servers() as servers:
            filled = 0
            for count in counts:
                for server in servers:
                    fill(server, MANY, count, start=filled)
                filled = count
                self._point(lines, servers, count, (PUT, RANGE))
        return lines

    def by_watchers(self, counts: tuple[int, ...]) -> Lines:
        lines: Lines = {}
        with self._servers() as servers:
            for count in counts:
                with ExitStack() as stack:
                    for server in servers:
                        stack.enter_context(watchers(server, count, hot=False))
                    self._point(lines, servers, count, (PUT, RANGE))
        return lines

    def by_revisions(self, counts: tuple[int, ...]) -> Lines:
        lines: Lines = {}
        key = _AGED + b"%08d" % 0
        with self._servers() as servers:
            first, made = 0, 0
            for number, count in enumerate(counts, 1):
                written = _AGED + b"%08d" % number  # a new key each time: a load adds thousands of revisions to it
                for server in servers:
                    _age(server, count - made)
                made = count
                first = first or revision(servers[1])
                works = (
                    Work("Range", RANGE.path, RangeRequest(key=key)),
                    Work("Range, first revision", RANGE.path, RangeRequest(key=key, revision=first)),
                    Work("Put", PUT.path, PutRequest(key=written, value=VALUE), writes=1),
                )
                self._point(lines, servers, count, works)
        return lines

    def _point(self, lines: Lines, servers: list[Server], x: int, works: tuple[Work, ...]) -> None:
        for work in works:
            name = work.name.removesuffix(", linearizable")
            counts = [requests_for(server, work, SHAPE, self._seconds, self._folder) for server in servers]
            rates: dict[str, list[float]] = {server.kind: [] for server in servers}
            for _ in range(self._rounds):
                for server, count in zip(servers, counts, strict=True):
                    rates[server.kind].append(load(server, work, SHAPE, count, self._folder).rate)
            for kind, found in rates.items():
                lines.setdefault(f"{name}, {kind}", []).append((x, statistics.median(found)))
                click.echo(f"{x:>9,} {name:24} {kind:10} {statistics.median(found):9.0f}")


def _age(server: Server, times: int) -> None:
    """Add this many revisions to each of the aged keys."""
    ops = [RequestOp(request_put=PutRequest(key=_AGED + b"%08d" % n, value=VALUE)) for n in range(_AGED_KEYS)]
    txn = TxnRequest(success=ops).SerializeToString()
    with grpc.insecure_channel(server.address) as channel:
        for _ in range(times):
            channel.unary_unary("/etcdserverpb.KV/Txn")(txn)


if __name__ == "__main__":
    main()
