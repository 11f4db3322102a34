"""`python -m tests.benchmark`: etcd and trimaran alternately, and the ratio for each kind of request.

h2load sends the requests to servers; watches and lease renewals use plain sockets (tally.py). A node embedded in a
Python process (embedded.py) is compared with etcd over the network. TRIMARAN_REFERENCE_ETCD names a second etcd binary
to compare with.
"""

from __future__ import annotations

import json
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import click

from tests.benchmark import cluster, go_tool, leasing, sizes, stalls, watching
from tests.benchmark.embedded import COMPARISONS, QUICK_COMPARISONS, Comparison, Embedded, embedded
from tests.benchmark.load import LOADS, PUT, LoadError, Result, Shape, Work
from tests.benchmark.rows import HEAD, Row, cost, in_turns
from tests.benchmark.store import load, prepare, requests_for
from tests.servers import Server, etcd, go_program, running, trimaran

REFERENCE_VARIABLE = "TRIMARAN_REFERENCE_ETCD"
_KEYS = 10_000
_WATCHERS = 100
_IDLE_WATCHERS = 10_000
_MEMORY_KEYS = (100_000, 1_000_000)

Servers = Mapping[str, Server]


@click.command()
@click.option("--quick", is_flag=True, help="Run each server workload once, briefly: about a minute.")
@click.option("--rounds", type=int, help="Rounds of each workload.  [default: 1 quick, 5 full]")
@click.option("--seconds", type=float, help="Length of a load.  [default: 0.4 quick, 5 full]")
@click.option(
    "--etcd", "program", default="", help="Path of the etcd binary to compare with.  [default: the one on the PATH]"
)
@click.option("--only", default="", help="Only workloads whose name contains this.")
@click.option("--embedded", "in_process", is_flag=True, help="Also with --quick: a node in a process.")
@click.option("--cluster", "three", is_flag=True, help="Also with --quick: three members of each.")
@click.option("--go-benchmark", "tool", type=click.Path(exists=True, path_type=Path), help="Also run etcd's tool.")
@click.option("--memory", is_flag=True, help="Also memory and start-up with 100,000 keys; in full with a million too.")
@click.option(
    "--stalls",
    "shapes",
    multiple=True,
    type=click.Choice(list(stalls.SHAPES)),
    help="Instead of throughput, measure waits during heavy operations on this data. Repeatable; needs Go.",
)
@click.option("--json", "report", type=click.Path(path_type=Path), help="Also write the results to this file.")
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench"), help="A directory on the disk to test."
)
def main(
    quick: bool,
    rounds: int | None,
    seconds: float | None,
    program: str,
    only: str,
    in_process: bool,
    three: bool,
    tool: Path | None,
    memory: bool,
    shapes: tuple[str, ...],
    report: Path | None,
    folder: Path,
) -> None:
    """Compare ratios within one run on one machine; requests per second alone say little."""
    rounds, seconds = rounds or (1 if quick else 5), seconds or (0.4 if quick else 5.0)
    folder = folder.absolute()
    shutil.rmtree(folder, ignore_errors=True)
    programs = _programs(program)
    click.echo(f"Python {platform.python_version()}; {os.cpu_count()} cores; {rounds} rounds of {seconds} s")
    found: dict[str, Any] = {"rows": []}
    shown = _Shown(only, found["rows"])
    try:
        if shapes:
            found["stalls"] = _stalls(shapes, programs, rounds, folder)
        else:
            with ExitStack() as stack:
                references = {
                    label: stack.enter_context(running(etcd(folder / f"etcd-{label}", program=path)))
                    for label, path in programs.items()
                }
                ours = stack.enter_context(running(trimaran(folder / "trimaran", "--log-level", "warn")))
                for server in (*references.values(), ours):
                    prepare(server, _KEYS)
                _loads(shown, references, ours, rounds, seconds, folder)
                _watches(shown, references, ours, rounds, seconds, folder)
                _leases(shown, references, ours, rounds, seconds)
                if tool is not None:
                    for row in go_tool.rows(tool, references, ours, rounds, seconds, shown.wanted):
                        shown.add([row])
                ours.stop()
                if in_process or not quick:
                    _duels(shown, references, QUICK_COMPARISONS if quick else COMPARISONS, rounds, seconds, folder)
            if three or not quick:
                with cluster.running(folder / "cluster", programs) as trios:
                    for row in cluster.rows(trios, rounds, seconds, folder, shown.wanted):
                        shown.add([row])
                    if tool is not None:
                        leaders = {label: pair[0] for label, pair in trios.items()}
                        mine = leaders.pop(cluster.OURS)
                        for row in go_tool.rows(tool, leaders, mine, rounds, seconds, shown.wanted, ", 3 members"):
                            shown.add([row])
        if memory:
            found["memory"] = {
                str(keys): _memory(folder, next(iter(programs.values())), keys)
                for keys in (_MEMORY_KEYS[:1] if quick else _MEMORY_KEYS)
            }
        if report is not None:
            report.write_text(json.dumps(found, indent=1))
    except LoadError as error:
        raise click.ClickException(str(error)) from error
    finally:
        shutil.rmtree(folder, ignore_errors=True)


class _Shown:
    """Prints each row when it is ready, and keeps its results."""

    def __init__(self, only: str, figures: list[dict[str, Any]]) -> None:
        self._only = only
        self._figures = figures
        self._headed = False

    def wanted(self, name: str) -> bool:
        return self._only.lower() in name.lower()

    def add(self, rows: Sequence[Row], **more: str) -> None:
        if not self._headed:
            click.echo(HEAD)
            self._headed = True
        for row in rows:
            click.echo(row.line())
            self._figures.append(row.figures() | more)


def _loads(shown: _Shown, references: Servers, ours: Server, rounds: int, seconds: float, folder: Path) -> None:
    for work, shape in LOADS:
        if shown.wanted(work.name):
            theirs = {label: _filling(server, work, shape, seconds, folder) for label, server in references.items()}
            mine = _filling(ours, work, shape, seconds, folder)
            shown.add(in_turns(work.name, str(shape), theirs, mine, rounds))


def _filling(server: Server, work: Work, shape: Shape, seconds: float, folder: Path) -> partial[Result]:
    return partial(load, server, work, shape, requests_for(server, work, shape, seconds, folder), folder)


def _watches(shown: _Shown, references: Servers, ours: Server, rounds: int, seconds: float, folder: Path) -> None:
    name = f"Watch, {_WATCHERS} watchers, events"
    if shown.wanted(name):
        theirs = {label: _telling(server, seconds, folder) for label, server in references.items()}
        shown.add(in_turns(name, str(watching.WRITERS), theirs, _telling(ours, seconds, folder), rounds))
    name = f"Put, {_IDLE_WATCHERS:,} idle watchers"
    if shown.wanted(name):
        shape = watching.WRITERS
        counts = {
            label: requests_for(server, PUT, shape, seconds, folder)
            for label, server in {**references, "": ours}.items()
        }
        free: dict[str, list[float]] = {label: [] for label in counts}

        def carry(label: str, server: Server) -> Result:
            free[label].append(load(server, PUT, shape, counts[label], folder).rate)
            return watching.beside_idle(server, _IDLE_WATCHERS, counts[label], folder)

        theirs = {label: partial(carry, label, server) for label, server in references.items()}
        for row in in_turns(name, str(shape), theirs, partial(carry, "", ours), rounds):
            costs = cost(row, free[row.against], free[""])
            shown.add([row], cost=costs)
            click.echo(f"{'    what they cost':49} {row.against:>8} {costs}")


def _telling(server: Server, seconds: float, folder: Path) -> partial[Result]:
    tried = watching.delivered(server, _WATCHERS, 100, folder)
    return partial(watching.delivered, server, _WATCHERS, max(100, round(tried.rate * seconds / _WATCHERS)), folder)


def _leases(shown: _Shown, references: Servers, ours: Server, rounds: int, seconds: float) -> None:
    name = f"Lease, {leasing.LEASES:,} kept alive"
    if shown.wanted(name):
        for server in (*references.values(), ours):
            leasing.grant(server, leasing.LEASES)
        theirs = {
            label: partial(leasing.kept_alive, server, leasing.LEASES, seconds) for label, server in references.items()
        }
        mine = partial(leasing.kept_alive, ours, leasing.LEASES, seconds)
        shown.add(in_turns(name, leasing.SHAPE, theirs, mine, rounds))


def _duels(
    shown: _Shown, references: Servers, comparisons: tuple[Comparison, ...], rounds: int, seconds: float, folder: Path
) -> None:
    with ExitStack() as stack:
        nodes: dict[str, Embedded] = {}
        for comparison in comparisons:
            if not shown.wanted(comparison.name):
                continue
            if comparison.kind not in nodes:
                node = nodes[comparison.kind] = stack.enter_context(
                    embedded(comparison.kind, folder / f"embedded-{comparison.kind}")
                )
                node.prepare()
            node = nodes[comparison.kind]
            count = round(node.load(comparison.work, 2_000, comparison.tasks) * seconds)
            theirs = {
                label: _filling(server, comparison.against, comparison.shape, seconds, folder)
                for label, server in references.items()
            }
            shown.add(
                in_turns(
                    comparison.name,
                    str(comparison.shape),
                    theirs,
                    partial(_embedded_load, node, comparison, count),
                    rounds,
                )
            )


def _embedded_load(node: Embedded, comparison: Comparison, count: int) -> Result:
    return Result(node.load(comparison.work, count, comparison.tasks))


def _memory(folder: Path, program: str, keys: int) -> dict[str, dict[str, float]]:
    found = sizes.sizes(folder, program, keys)
    click.echo(f"with {keys:,} keys, in MiB and seconds:")
    for line in sizes.lines(found):
        click.echo(line)
    return found


def _stalls(shapes: Sequence[str], programs: Mapping[str, str], rounds: int, folder: Path) -> dict[str, Any]:
    program = go_program(stalls.SOURCE, folder / "stalls")
    found = {}
    for shape in shapes:
        found[shape] = stalls.compare(program, stalls.SHAPES[shape], programs, rounds, folder / shape)
        for line in stalls.lines(stalls.SHAPES[shape], found[shape]):
            click.echo(line)
    return found


def _programs(program: str) -> dict[str, str]:
    """The etcd servers to compare with, by version."""
    path = program or shutil.which("etcd")
    if path is None or shutil.which("h2load") is None:
        raise click.ClickException("needs etcd and h2load: apt-get install etcd-server nghttp2-client")
    return {_version(each): each for each in (path, os.environ.get(REFERENCE_VARIABLE)) if each}


def _version(path: str) -> str:
    reported = subprocess.run([path, "--version"], capture_output=True, text=True, check=True).stdout.splitlines()[0]
    return reported.rpartition(" ")[2]


if __name__ == "__main__":
    sys.exit(main())
