"""`python -m tests.benchmark.short_script`: the wall time of a script that opens a store, increments and exits."""

import statistics
import subprocess
import sys
import tempfile
import time

import click

from tests.servers import child_environment

_SCRIPT = "import trimaran; trimaran.open_store_blocking('data').increment('runs')"
#: The package `google.protobuf` itself is empty. Every generated module imports these two.
_BASELINE = "import trio, google.protobuf.descriptor_pool, google.protobuf.internal.builder"
_BASELINE_TITLE = "import trio and protobuf"


def wall_s(code, folder, site=None):
    environment = child_environment() | ({"PYTHONPATH": site} if site else {})
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    started = time.perf_counter()
    subprocess.run([sys.executable, "-c", code], cwd=folder, env=environment, check=True)
    return time.perf_counter() - started


def one_round(sites, parent):
    found = {_BASELINE_TITLE: wall_s(_BASELINE, parent)}
    for suffix, site in sites.items():
        with tempfile.TemporaryDirectory(dir=parent) as folder:
            for title in ("new store", "existing store"):
                found[title + suffix] = wall_s(_SCRIPT, folder, site)
    return found


@click.command()
@click.option("--rounds", type=click.IntRange(1), default=9, show_default=True)
@click.option("--earlier", type=click.Path(exists=True, resolve_path=True), help="Also the build installed there.")
@click.option("--dir", "parent", type=click.Path(exists=True), default=".", help="On the disk to measure.")
def main(rounds, earlier, parent):
    """Print the medians of alternating rounds."""
    sites = {"": None} | ({", earlier": earlier} if earlier else {})
    one_round(sites, parent)  # writes the bytecode
    found = [one_round(sites, parent) for _ in range(rounds)]
    medians = {title: statistics.median(each[title] for each in found) for title in found[0]}
    click.echo("| script | ms | ratio |\n|---|---|---|")
    for title, median_s in medians.items():
        click.echo(f"| {title} | {median_s * 1000:.0f} | {median_s / medians[_BASELINE_TITLE]:.1f} |")


if __name__ == "__main__":
    main()
