"""`python -m tests.benchmark.work_queue`: a take with its acknowledgement, in a small queue and in large ones."""

import statistics
import tempfile
import time
from pathlib import Path

import click

from tests import build

LARGE, SMALL, TAKES = 100_000, 400, 300


def main():
    import trimaran
    from tests import servers
    from trimaran import Put, recipes
    from trimaran_client.queues.job_keys import QueueKeys

    def fill(count, op):
        for first in range(0, count, 100):
            client.txn(success=[op(b"%020d" % number) for number in range(first, first + 100)])

    def queue_with(name, waiting, failed):
        """A failed job leaves a deleted job and a deleted claim in the history, which is not compacted here."""
        keys, queue = QueueKeys(name.encode()), recipes.BlockingWorkQueue(client, name, retry_delay_s=3600)
        for prefix in (keys.jobs, keys.claims):
            fill(failed, lambda job_id, prefix=prefix: Put(prefix + job_id))
            client.delete_prefix(prefix)
        fill(failed, lambda job_id: Put(keys.attempts + job_id))
        fill(failed, lambda job_id: Put(keys.retry(job_id, time.time(), 3600), b"job"))
        fill(waiting, lambda _: queue.enqueue_op(b"job"))
        return queue

    with (
        tempfile.TemporaryDirectory() as folder,
        servers.running(servers.trimaran(Path(folder))) as server,
        trimaran.connect_blocking(server.url) as client,
    ):
        sizes = {"small": (SMALL, SMALL), "waiting": (LARGE, SMALL), "failed": (SMALL, LARGE)}
        queues = {name: queue_with(name, *size) for name, size in sizes.items()}
        took_s = {name: [] for name in sizes}
        for _ in range(TAKES):
            for name, queue in queues.items():
                began = time.perf_counter()
                with queue.take():
                    pass
                took_s[name].append(time.perf_counter() - began)
    for name, (waiting, failed) in sizes.items():
        click.echo(f"{waiting:7,} waiting, {failed:7,} failed: median {1000 * statistics.median(took_s[name]):.1f} ms")


if __name__ == "__main__":
    build.activate()
    main()
