"""`python -m tests.benchmark.opening`: the CPU time of opening a default embedded store that has millions of old versions."""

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
    puts = [trimaran.Put(f"keys/{number}", bytes(100)) for number in range(KEYS)]
    async with trimaran.open_node(data_dir=folder) as node:
        for _ in range(count // KEYS):
            await node.txn(success=puts)


def opening_s(folder, *, with_index):
    if not with_index:
        Path(folder, "trimaran.index").unlink(missing_ok=True)
    return float(subprocess.check_output([sys.executable, "-c", OPEN, folder]))


def main():
    with tempfile.TemporaryDirectory() as folder:
        for millions in range(3):
            trio.run(write, folder, 1_000_000 if millions else KEYS)
            saved_s, rebuilt_s = (
                statistics.median(opening_s(folder, with_index=with_index) for _ in range(5))
                for with_index in (True, False)
            )
            click.echo(
                f"{millions} million old versions: {saved_s:.2f} s with the saved index, {rebuilt_s:.2f} s without"
            )


if __name__ == "__main__":
    main()
