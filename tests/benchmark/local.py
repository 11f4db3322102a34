"""`python -m tests.benchmark.local`: what a Python program pays for a call, beside sqlite3, diskcache and Redis."""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import click

from tests.apps.host.shared.hosts import until
from tests.benchmark.local_stores import STORES
from tests.servers import REPOSITORY, child_environment

_SERVE = "-m trimaran serve --listen-client-urls unix://socket --listen-peer-urls unix://peer --log-outputs stdout"
#: Each command, and a word in its log that shows that it is ready.
_SERVERS = {
    "client": ([sys.executable, *_SERVE.split()], '"ready"'),
    "Redis": (
        ["redis-server", "--port", "0", "--unixsocket", "socket", "--appendonly", "yes", "--appendfsync", "always"],
        "eady to accept",
    ),
}


@contextmanager
def server_of(name, folder, environment):
    """Its process ID; 0 if the store needs none."""
    if name not in _SERVERS:
        yield 0
        return
    (command, ready), log = _SERVERS[name], Path(folder, "log")
    with log.open("w") as output, subprocess.Popen(command, cwd=folder, env=environment, stdout=output) as server:
        try:
            until(lambda: ready in log.read_text())
            yield server.pid
        finally:
            server.kill()


def one_round(name, parent, seconds, site=None):
    environment = child_environment()
    environment["PYTHONPATH"] = os.pathsep.join((site or environment["PYTHONPATH"], str(REPOSITORY)))
    with tempfile.TemporaryDirectory(dir=parent) as folder, server_of(name, folder, environment) as server:
        command = [sys.executable, "-m", "tests.benchmark.local_load", name, str(server), str(seconds)]
        return json.loads(subprocess.check_output(command, cwd=folder, env=environment))


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(list(STORES)))
@click.option("--rounds", default=3, show_default=True)
@click.option("--seconds", default=1.5, show_default=True, help="The duration of one load.")
@click.option("--earlier", type=click.Path(exists=True, resolve_path=True), help="Also the build installed there.")
@click.option("--dir", "parent", type=click.Path(exists=True), default=".", help="On the disk to measure.")
def main(names, rounds, seconds, earlier, parent):
    """Print the medians of alternating rounds."""
    columns = {name: (name, None) for name in names or STORES}
    if earlier:
        columns |= {f"{name}, earlier": (name, earlier) for name in ("embedded", "shared", "client") if name in columns}
    found = [
        {title: one_round(name, parent, seconds, site) for title, (name, site) in columns.items()}
        for _ in range(rounds)
    ]
    click.echo(f"| | {' | '.join(columns)} |")
    for row in sorted({row for figures in found[0].values() for row in figures}):
        cells = ([each[title][row] for each in found if row in each[title]] for title in columns)
        click.echo(f"| {row} | {' | '.join(f'{statistics.median(cell):,.0f}' if cell else '' for cell in cells)} |")


if __name__ == "__main__":
    main()
