"""`python -m tests.system.soak.churn`: one member whose clients keep coming and going, and the slope of what it uses."""

import itertools
import os
import statistics
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import click
import trio

from tests import servers
from trimaran import connect

_FLAGS = "--auto-compaction-retention=1m --auth-token-ttl=60 --log-level=warn"
_COLUMNS = ("memory, MiB", "open files", "threads", "disk, MiB")
_SAMPLE_S = 10


def usage_of(server):
    process, blocks = Path(f"/proc/{server.process.pid}"), 0
    for path in (server.directory / "data").rglob("*"):
        with suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    pages = int((process / "statm").read_text().split()[1])
    counts = [len(os.listdir(process / name)) for name in ("fd", "task")]
    return pages * os.sysconf("SC_PAGE_SIZE") / 2**20, *counts, blocks / 2048


async def visit(url, number, token):
    """Every tenth logs in. Each leaves one watch open when it disconnects, and one lease to expire."""
    credentials = {"token": token} if number % 10 else {"user": "root", "password": "churn"}
    async with connect(url, **credentials) as client:
        await client.watch_prefix(f"left/{number}/").__aenter__()
        await client.put(f"left/{number}/k", os.urandom(4096), ttl_s=5)
        async with client.lease(30) as lease, client.watch(f"own/{number}") as watch:
            await client.put(f"own/{number}", os.urandom(256), lease=lease.id)
            await anext(watch)
        return client.backend.caller.tokens.current


async def churn(server, minutes, rate):
    async with connect(server.url) as client:
        await client.auth.user_add("root", "churn")
        await client.auth.user_grant_role("root", "root")
        await client.auth.enable()
    began, samples, token = time.monotonic(), [], ""
    for number in itertools.count():
        if (elapsed_s := time.monotonic() - began) >= _SAMPLE_S * len(samples):
            samples.append((elapsed_s / 3600, *usage_of(server)))
            click.echo(f"{elapsed_s:.0f} s, {number} clients: {', '.join(f'{each:.1f}' for each in samples[-1][1:])}")
            if elapsed_s >= 60 * minutes:
                break
        await trio.sleep(max(number / rate - elapsed_s, 0))
        token = await visit(server.url, number, token)
    return samples


@click.command(context_settings={"show_default": True})
@click.option("--minutes", default=60.0)
@click.option("--rate", default=5.0, help="New clients per second.")
def main(minutes, rate):
    """The slopes are those of the second half, when the caches and the log have reached their sizes."""
    with (
        tempfile.TemporaryDirectory() as folder,
        servers.running(servers.trimaran(Path(folder), *_FLAGS.split())) as server,
    ):
        samples = trio.run(churn, server, minutes, rate)
    hours, *columns = zip(*samples[len(samples) // 2 :], strict=True)
    for name, values in zip(_COLUMNS, columns, strict=True):
        slope = statistics.linear_regression(hours, values).slope
        click.echo(f"{name}: {min(values):.1f} to {max(values):.1f}, {slope:+.2f} per hour")


if __name__ == "__main__":
    main()
