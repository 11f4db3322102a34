"""`python -m tests.benchmark.locks`: what a shared store's locks and jobs cost, beside redis-py's lock and filelock."""

import os
import tempfile
import time
from functools import partial
from statistics import median

import click

import trimaran
from tests.benchmark.local import server_of
from tests.benchmark.local_load import repeat
from trimaran import Delete, Get, Key, Put

RATIOS = [
    ("lock", "its bare requests"),
    ("lock", "put"),
    ("job", "put"),
    ("job from a backlog", "put"),
    ("lock", "redis-py's lock"),
]
BACKLOG = 100


def lock(store):
    with store.lock("lock"):
        pass


def job(queue):
    queue.enqueue(b"job")
    with queue.take():
        pass


def backlog(queue):
    for _ in range(BACKLOG):
        queue.enqueue(b"job")
    for _ in range(BACKLOG):
        with queue.take():
            pass


def bare_requests(store, lease_id):
    key, first = b"bare/%x" % lease_id, Get("bare/", "bare0", limit=1, sort_by="create_revision")
    is_free = Key(key).create_revision == 0
    taken = store.txn(compare=[is_free], success=[Put(key, b"host:1", lease_id), first], failure=[Get(key), first])
    assert store.txn(compare=[Key(key).create_revision == taken.revision], success=[Delete(key)])


def _time_us(call, seconds):
    began = time.monotonic()
    calls = repeat(lambda _: call(), seconds)
    return (time.monotonic() - began) / calls * 1e6


def measure(folder, rounds, seconds):
    from filelock import FileLock
    from redis import Redis

    def lock_file():
        with FileLock(f"{folder}/lock"):
            pass

    with (
        server_of("Redis", folder, os.environ),
        Redis(unix_socket_path=f"{folder}/socket") as redis,
        trimaran.open_store_blocking(f"{folder}/data") as store,
        store.lease(60) as lease,
    ):
        calls = {
            "put": partial(store.put, "key", b"v" * 256),
            "lock": partial(lock, store),
            "its bare requests": partial(bare_requests, store, lease.id),
            "job": partial(job, store.work_queue("queue")),
            "job from a backlog": partial(backlog, store.work_queue("backlog")),
            "redis-py's lock": partial(lock, redis),
            "filelock": lock_file,
        }
        _, *found = ({name: _time_us(call, seconds) for name, call in calls.items()} for _ in range(rounds + 1))
    for each in found:
        each["job from a backlog"] /= BACKLOG
    times = {f"{name}, µs": median(each[name] for each in found) for name in calls}
    return times | {f"{a} / {b}": median(each[a] / each[b] for each in found) for a, b in RATIOS}


@click.command()
@click.option("--rounds", default=15, show_default=True)
@click.option("--seconds", default=0.3, show_default=True, help="The duration of one load.")
@click.option("--dir", "parent", type=click.Path(exists=True), default=".", help="On the disk to measure.")
def main(rounds, seconds, parent):
    """Print the medians of alternating rounds, in wall time. PYTHONPATH selects the build."""
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        for name, figure in measure(folder, rounds, seconds).items():
            click.echo(f"| {name} | {figure:,.2f} |")


if __name__ == "__main__":
    main()
