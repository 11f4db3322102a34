"""Runs the rows on both sides alternately, and prints them with the worst first."""

import re
import tempfile
from pathlib import Path
from statistics import median
from typing import NamedTuple

import click

from tests.benchmark.breadth import clients, commands, requests
from tests.benchmark.breadth.sides import Cost, Row, Side

#: Rows that add much history come late, so that the others see the seeded data.
ROWS = [commands.JOIN, *requests.ROWS, *commands.ROWS, *clients.ROWS, *requests.LOADS, *requests.LAST_ROWS]


def rounded(speed):
    """A third digit would be noise."""
    if speed < 1:
        return f"{speed:.2f}"
    return f"{speed:.1f}" if speed < 10 else f"{float(f'{speed:.2g}'):.0f}"


class Result(NamedTuple):
    theirs: Cost
    ours: Cost

    @property
    def speed(self):
        return self.theirs.wall_s / self.ours.wall_s

    def __str__(self):
        shown = [f"{1000 * each.cpu_s:,.0f}" if each.cpu_s >= 0.1 else f"{1000 * each.cpu_s:.2g}" for each in self]
        return f"{rounded(self.speed)} ({rounded(self.theirs.cpu_s / self.ours.cpu_s)}) | {' / '.join(shown)}"


def compare(row: Row, sides, rounds):
    costs = {side: [] for side in sides}
    for _ in range(rounds if row.repeatable else 1):
        for side in sides:
            side.settle()
            row.run(side)
            costs[side].append(side.cost)
    return Result(*(Cost(*map(median, zip(*each, strict=True))) for each in costs.values()))


def measure(rows, folder, tools, sizes, rounds, seed):
    """{row: its result for each size that it was run with}"""
    results = {row: [] for row in rows}
    for size in sizes:
        theirs, ours = Side(folder / "etcd", tools), Side(folder / "trimaran")
        with theirs.opened(size, seed), ours.opened(size, seed):
            for row in rows:
                if row.sized or size == sizes[0]:
                    results[row].append(compare(row, (theirs, ours), rounds))
                    click.echo(f"{size:,} keys: {row.operation}, {row.interface}: {results[row][-1]}", err=True)
    return results


def table(results, sizes):
    yield f"| operation | interface | {' | '.join(f'speed, {size:,} keys | CPU ms' for size in sizes)} |"
    yield "|---|---|" + "---|---|" * len(sizes)
    for row, found in sorted(results.items(), key=lambda item: min(each.speed for each in item[1])):
        cells = [*map(str, found), *["|"] * (len(sizes) - len(found))]
        yield f"| {row.operation} | {row.interface} | {' | '.join(cells)} |"


def summary(results, sizes):
    """Medians, because a few rows are hundreds of times faster, and would lift a mean."""
    yield f"| interface | {' | '.join(f'median speed, {size:,} keys | slower rows' for size in sizes)} |"
    yield "|---|" + "---|---|" * len(sizes)
    for interface in sorted({row.interface for row in results}, key=str.lower):
        its_results = [found for row, found in results.items() if row.interface == interface]
        cells = []
        for at in range(len(sizes)):
            speeds = [found[at].speed for found in its_results if len(found) > at]
            slower = sum(each < 1 for each in speeds)
            cells.append(f"{rounded(median(speeds))} | {slower} of {len(speeds)}" if speeds else "|")
        yield f"| {interface} | {' | '.join(cells)} |"


@click.command()
@click.argument("tools", type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path))
@click.option("--keys", "sizes", type=click.IntRange(100), multiple=True, default=(2_000, 200_000), show_default=True)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option("--seed", default=1, show_default=True, help="For the keys and values.")
@click.option("--only", default="", help='A regular expression for "OPERATION, INTERFACE".')
@click.option("--dir", "parent", type=click.Path(exists=True), default=".", help="On the disk to measure.")
def main(tools, sizes, rounds, seed, only, parent):
    """Compare trimaran with the etcd, etcdctl and etcdutl in the folder TOOLS.

    A speed is the baseline's wall time divided by trimaran's. The same for CPU time is in parentheses.
    """
    rows = [row for row in ROWS if re.search(only, f"{row.operation}, {row.interface}")]
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        results = measure(rows, Path(folder).absolute(), tools, sizes, rounds, seed)
    click.echo("\n".join([*summary(results, sizes), "", *table(results, sizes)]))


if __name__ == "__main__":
    main()
