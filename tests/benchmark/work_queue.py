"""`python -m tests.benchmark.work_queue`: each call of a work queue, in a small queue and in large ones.

The queues take turns in one run, so that their times can be compared with each other, and with a put's.
"""

import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path

import click

from tests import build

LARGE, SMALL, ROUNDS = 100_000, 100, 200
#: The numbers of ready, delayed and failed jobs.
SIZES = {
    "100 of each": (SMALL, SMALL, SMALL),
    "100,000 ready": (LARGE, SMALL, SMALL),
    "100,000 delayed": (SMALL, LARGE, SMALL),
    "100,000 failed": (SMALL, SMALL, LARGE),
}


def filled_queue(client, name, ready, delayed, failed):
    """A failed job leaves a deleted job and a deleted claim in the history, which is not compacted here."""
    from trimaran import Put
    from trimaran_client.queues.job_keys import QueueKeys, new_job_id

    def fill(count, op):
        for first in range(0, count, 100):
            client.txn(success=[op(new_job_id(number, 0, 0)) for number in range(first, first + 100)])

    keys, queue = QueueKeys(name.encode()), client.work_queue(name, retry_delay_s=3600)
    for prefix in (keys.jobs, keys.claims):
        fill(failed, lambda job_id, prefix=prefix: Put(prefix + job_id))
        client.delete_prefix(prefix)
    fill(failed, lambda job_id: Put(keys.attempts + job_id))
    fill(failed, lambda job_id: Put(keys.retry(job_id, time.time(), 3600), b"job"))
    fill(delayed, lambda _: queue.enqueue_op(b"job", delay_s=3600))
    fill(ready, lambda _: queue.enqueue_op(b"job"))
    return queue


def one_round(client, queue, number, timed):
    """Leaves the queue as large as it was."""
    with timed("put"):
        client.put("key", b"job")
    with timed("enqueue"):
        queue.enqueue(b"job")
    with timed("enqueue_once"):
        queue.enqueue_once(str(number), b"job", within_s=3600)
    with timed("take and ack"), queue.take():
        pass
    with timed("take and defer"), queue.take() as job:
        job.defer(3600)
    with timed("cancel, deferred"):
        assert queue.cancel(job.id)
    job_id = queue.enqueue(b"job", delay_s=3600)
    with timed("cancel, delayed"):
        assert queue.cancel(job_id)
    with timed("stats"):
        queue.stats()
    if number < 3:
        with timed("cancel, finished"):
            assert not queue.cancel(job.id)


@click.command()
@click.option("--etcd", is_flag=True, help="Use etcd as the server.")
def main(etcd):
    import trimaran
    from tests import servers

    @contextmanager
    def timed(call):
        began = time.perf_counter()
        yield
        took_s[call][name].append(time.perf_counter() - began)

    took_s = defaultdict(lambda: defaultdict(list))
    with (
        tempfile.TemporaryDirectory() as folder,
        servers.running((servers.etcd if etcd else servers.trimaran)(Path(folder))) as server,
        trimaran.connect_blocking(server.url) as client,
    ):
        queues = {name: filled_queue(client, name, *size) for name, size in SIZES.items()}
        for number in range(ROUNDS):
            for name in queues:
                one_round(client, queues[name], number, timed)
    click.echo(f"{'median, ms':18}" + "".join(f"{name:>17}" for name in SIZES))
    for call, times in took_s.items():
        click.echo(f"{call:18}" + "".join(f"{1000 * statistics.median(each):17.2f}" for each in times.values()))


if __name__ == "__main__":
    build.activate()
    main()
