"""`python -m tests.benchmark.opening`: the CPU time of opening a default embedded store after millions of writes."""

import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import click
import trio

import trimaran

KEYS = 100
OPEN = "import sys, time, trimaran\nwith trimaran.open_node_blocking(data_dir=sys.argv[1]): print(time.process_time())"


async def write(folder, count):
    async def rewrite(key):
        for _ in range(count // KEYS):
            await node.put(key, bytes(100))

    async with trimaran.open_node(data_dir=folder) as node, trio.open_nursery() as nursery:
        for number in range(KEYS):
            nursery.start_soon(rewrite, f"keys/{number}")


def main():
    with tempfile.TemporaryDirectory() as folder:
        for millions in range(5):
            trio.run(write, folder, 1_000_000 if millions else KEYS)
            times_s = [float(subprocess.check_output([sys.executable, "-c", OPEN, folder])) for _ in range(3)]
            size_mb = sum(each.stat().st_size for each in Path(folder).rglob("*")) / 1e6
            click.echo(f"{millions} million writes: {statistics.median(times_s):.1f} s, {size_mb:.0f} MB")


if __name__ == "__main__":
    main()
