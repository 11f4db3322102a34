"""`python -m tests.benchmark.repair`: what checksums cost, and how long a repair takes. Needs Linux and Go."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
from contextlib import ExitStack
from pathlib import Path

import click

from tests.benchmark.large import disk_mib, run, start, workplace
from tests.servers import Server, free_port, trimaran
from tests.system.cluster.harness import wait_for

_QUOTA = ("--quota-backend-bytes", str(64 * 1024**3))


@click.group()
def main() -> None:
    """Measure checksums and repairs."""


def _cpu_s(server: Server) -> float:
    fields = Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@main.command()
@click.argument("other", type=click.Path(exists=True, path_type=Path))
@click.option("--keys", type=int, default=300_000, show_default=True)
@click.option("--value-bytes", type=int, default=256, show_default=True)
@click.option("--rounds", type=int, default=7, show_default=True)
def cost(other: Path, keys: int, value_bytes: int, rounds: int) -> None:
    """Alternate with OTHER, a directory in which a release without checksums is installed."""
    with workplace(Path()) as (folder, load), ExitStack() as stack:
        servers = [trimaran(folder / name, *_QUOTA) for name in ("other", "this")]
        servers[0].environment["PYTHONPATH"] = str(other.absolute())

        def work(server: Server, name: str) -> dict[str, float]:
            command = [load, "-endpoints", server.url, "-pid", str(server.process.pid), "-keys", str(keys)]
            command += ["-value-bytes", str(value_bytes), "-seconds", "2", "-only", name]
            return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)

        def restart(server: Server) -> float:
            server.stop()
            start(server)
            return _cpu_s(server)

        for server in servers:
            stack.callback(server.kill)
            start(server)
            work(server, "fill")
        rows = {"CPU time of a start": restart, "Put, 100x10, per s": lambda server: work(server, "put")["rate"]}
        for name, measure in rows.items():
            found = [{each.url: measure(each) for each in servers[:: (-1) ** turn]} for turn in range(rounds)]
            theirs, ours = ([each[server.url] for each in found] for server in servers)
            ratios = sorted(mine / before for mine, before in zip(ours, theirs, strict=True))
            figures = f"{statistics.median(theirs):12,.2f}{statistics.median(ours):12,.2f}"
            click.echo(f"{name:24}{figures}{statistics.median(ratios):8.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


@main.command()
@click.option("--keys", type=int, default=500_000, show_default=True, help="Each has a value of 2 KB.")
def duration(keys: int) -> None:
    """Damage the state file of a stopped member of three, and start it again."""
    peers = {name: f"http://127.0.0.1:{free_port()}" for name in ("m1", "m2", "m3")}
    cluster = ",".join(f"{name}={url}" for name, url in peers.items())
    with workplace(Path()) as (folder, load), ExitStack() as stack:
        servers = []
        for name, url in peers.items():
            own = ("--name", name, "--listen-peer-urls", url, "--initial-advertise-peer-urls", url)
            flags = ("--initial-cluster", cluster, "--election-timeout", "5000", "--log-format", "json", *_QUOTA)
            servers.append(trimaran(folder / name, *own, *flags))
            stack.callback(servers[-1].kill)
            servers[-1].launch()
        wait_for("a cluster", lambda: all(server.healthy() for server in servers))
        run(load, servers[0], keys, "fill")
        victim = servers[2]
        victim.stop()
        click.echo(f"state file: {disk_mib(victim):,.0f} MiB; a start without damage: {start(victim):.1f} s")
        victim.stop()
        with (victim.directory / "data/state.db").open("r+b") as file:
            file.write(bytes(100))
        seconds = start(victim)
        [line] = [line for line in victim.log_path.read_text().splitlines() if "repair_finished" in line]
        click.echo(f"the repair: {json.loads(line)['seconds']:.1f} s; until the first read: {seconds:.1f} s")


if __name__ == "__main__":
    main()
