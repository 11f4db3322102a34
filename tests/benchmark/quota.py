"""`python -m tests.benchmark.quota`: how long writes wait while three members reach their quota, and drop history.

Writers rewrite the same keys as fast as they can, through all members. Beside them, one client holds a lock, and another
enqueues and finishes jobs. It runs until history has been dropped twice, which takes about 8 GB of disk at the default quota.
"""

import os
import re
import sys
import threading
import time
import urllib.request
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count

import click

import trimaran
from tests.evidence import real_disk
from tests.servers import Server, free_port

KEYS = 12_800
PUTS_PER_TXN = 128
DEFAULT_QUOTA_BYTES = 2 << 30


def members(folder, quota_bytes):
    peers = {f"m{number}": f"http://127.0.0.1:{free_port()}" for number in range(3)}
    for name, peer in peers.items():
        url = f"http://127.0.0.1:{free_port()}"
        settings = {
            "name": name,
            "data-dir": folder / name / "data",
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": ",".join(map("=".join, peers.items())),
            "quota-backend-bytes": quota_bytes,
        }
        flags = [f"--{flag}={value}" for flag, value in settings.items()]
        yield Server("trimaran", [sys.executable, "-m", "trimaran", "serve", *flags], url, folder / name)


def metric(url, name):
    with urllib.request.urlopen(f"{url}/metrics", timeout=60) as response:
        return float(re.search(rf"(?m)^{name} (\S+)", response.read().decode())[1])


class Load:
    def __init__(self, value_bytes):
        self.value = os.urandom(value_bytes)
        self.is_over = threading.Event()
        self.phase = "filling"
        #: The duration of each transaction, by the phase in which it ended.
        self.durations_s = defaultdict(list)

    def write(self, url):
        puts = [trimaran.Put(f"keys/{number}", self.value) for number in range(KEYS)]
        with trimaran.connect_blocking(url, timeout_s=120) as client:
            for start in count(step=PUTS_PER_TXN):
                if self.is_over.is_set():
                    return
                began = time.monotonic()
                client.txn(success=puts[start % KEYS :][:PUTS_PER_TXN])
                self.durations_s[self.phase].append(time.monotonic() - began)

    def finish_jobs_under_a_lock(self, urls):
        """Raises if the lock or a job is lost."""
        with trimaran.connect_blocking(urls) as client, client.lock("lock", ttl_s=10):
            queue = client.work_queue("jobs", ttl_s=10)
            while not self.is_over.wait(0.5):
                queue.enqueue(self.value)
                with queue.take(timeout_s=10) as job:
                    assert job.attempt == 1


@click.command()
@click.option("--quota-bytes", default=DEFAULT_QUOTA_BYTES)
@click.option("--value-bytes", default=100)
def main(quota_bytes, value_bytes):
    load, compactions, fullest = Load(value_bytes), set(), 0.0
    with real_disk("quota-") as folder, ExitStack() as stack, ThreadPoolExecutor() as pool:
        servers = list(members(folder, quota_bytes))
        for server in servers:
            server.launch()
            stack.callback(server.kill)
        for server in servers:
            server.wait_healthy()
        urls = [server.url for server in servers]
        tasks = [*(pool.submit(load.write, url) for url in urls), pool.submit(load.finish_jobs_under_a_lock, urls)]
        try:
            while not any(task.done() for task in tasks):
                share = metric(urls[0], "etcd_mvcc_db_total_size_in_use_in_bytes") / quota_bytes
                fullest = max(fullest, share)
                compactions.add(max(0, metric(urls[0], "etcd_debugging_mvcc_compact_revision")))
                if share > 0.85:
                    load.phase = "nearly full"
                if len(compactions - {0}) >= 2 and share < 0.85:
                    break
                time.sleep(0.5)
        finally:
            load.is_over.set()
        for task in tasks:
            task.result()
    for phase, durations_s in load.durations_s.items():
        durations_s.sort()
        median_ms, longest_ms = 1000 * durations_s[len(durations_s) // 2], 1000 * durations_s[-1]
        puts = len(durations_s) * PUTS_PER_TXN
        click.echo(f"{phase}: {puts:,} puts; a transaction took {median_ms:.0f} ms, and {longest_ms:.0f} ms at most")
    click.echo(f"at most {fullest:.1%} of the quota was in use; no lock or job was lost")


if __name__ == "__main__":
    main()
