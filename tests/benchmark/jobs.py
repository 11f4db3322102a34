"""`python -m tests.benchmark.jobs`: jobs per second, beside Procrastinate on the same PostgreSQL, and Huey on SQLite.

One producer adds jobs one at a time, while each consumer process runs one at a time. Every write is synced. A round lasts
from the first enqueue until the last job has run.
"""

import logging
import multiprocessing
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import click

from tests import build
from tests.benchmark.job_queues import QUEUES, prepare

#: trimaran's store, and the queue that it is compared with.
PAIRS = {"PostgreSQL": "Procrastinate", "directory": "Huey"}
_PATIENCE_S = 60


def consume(name, where, ready, finished):
    def run_job(value):
        finished.release()

    logging.disable(logging.WARNING)
    with QUEUES[name](where, run_job) as (_, work):
        ready.release()
        work()


def count_down(semaphore, times):
    for _ in range(times):
        assert semaphore.acquire(timeout=_PATIENCE_S), "the consumers have stopped"


def jobs_per_second(name, where, consumers, jobs):
    spawning = multiprocessing.get_context("spawn")
    ready, finished = spawning.Semaphore(0), spawning.Semaphore(0)

    def run(count):
        for _ in range(count):
            enqueue()
        count_down(finished, count)

    with ExitStack() as stack:
        enqueue, _ = stack.enter_context(QUEUES[name](where, lambda value: None))
        for _ in range(consumers):
            process = spawning.Process(target=consume, args=(name, where, ready, finished))
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        count_down(ready, consumers)
        run(jobs // 5)  # warms up
        began = time.perf_counter()
        run(jobs)
        took_s = time.perf_counter() - began
        assert not finished.acquire(block=False), "a job has run twice"
    return jobs / took_s


def measure(parent, rounds, jobs, consumer_counts):
    """The rates of each round, by the number of consumers and the queue."""
    from tests.plugins.order.server import one_postgres

    found = {(consumers, name): [] for consumers in consumer_counts for name in QUEUES}
    with one_postgres(fsync="on") as postgres:
        for number in range(rounds):
            for (consumers, name), rates in found.items():
                folder = Path(parent).resolve() / f"{name.lower()}_{consumers}_{number}"
                folder.mkdir()
                rates.append(jobs_per_second(name, prepare(name, folder, postgres), consumers, jobs))
    return found


@click.command()
@click.option("--rounds", default=3, show_default=True)
@click.option("--jobs", default=1500, show_default=True)
@click.option("--consumers", "consumer_counts", multiple=True, default=(1, 8), show_default=True)
def main(rounds, jobs, consumer_counts):
    """Print the medians of alternating rounds."""
    with tempfile.TemporaryDirectory(dir=".") as parent:
        found = measure(parent, rounds, jobs, consumer_counts)
    click.echo("| store | consumers | trimaran, per second | the other | per second | ratio |")
    for store, other in PAIRS.items():
        for consumers in consumer_counts:
            ours, theirs = found[consumers, store], found[consumers, other]
            ratio = median(a / b for a, b in zip(ours, theirs, strict=True))
            click.echo(
                f"| {store} | {consumers} | {median(ours):,.0f} | {other} | {median(theirs):,.0f} | {ratio:.2f} |"
            )


if __name__ == "__main__":
    build.activate()
    main()
