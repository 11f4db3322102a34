"""The program of test_kills.py: `python kills.py KILLS [SEED]` in an empty directory. It forks, so it is not a test."""

import fcntl
import multiprocessing
import os
import random
import signal
import sys
import threading
import time
import traceback
from collections import defaultdict
from pathlib import Path

import trimaran
from trimaran.errors import ConnectionLost

WORKERS = 8
DEADLINE_S = 60


def record(kind, value=0):
    os.write(journal, f"{kind} {value}\n".encode())


def count():
    record("attempted")
    value = store.increment("counter")
    record("counted", value)
    assert int(store.get("counter").value) >= value, "a stale read"


def hold():
    """With this TTL, the run only ends if the locks of dead workers do."""
    with store.lock("lock", ttl_s=3600) as lock, open("witness", "w") as witness:
        fcntl.flock(witness, fcntl.LOCK_EX | fcntl.LOCK_NB)  # raises if another process has the lock too
        value = int(store.get("guarded").value) + 1
        store.put("guarded", b"%d" % value)
        record("guarded", value)
        assert store.txn(compare=[lock.held]), "a live process has lost its lock"


def follow():
    first = store.get("counter")
    with store.watch("counter", start_revision=first.mod_revision) as watch:
        for expected, event in enumerate(watch, int(first.value)):
            assert int(event.kv.value) == expected, "a missed or repeated event"


def work():
    threading.excepthook = lambda failure: (traceback.print_exception(failure.exc_value), os._exit(1))
    threading.Thread(target=follow, daemon=True).start()
    while True:
        for step in (count, hold):
            try:
                step()
            except ConnectionLost:
                record("unknown")
            except TimeoutError as error:
                # A takeover can outlast the wait for a release. If the release were then dropped, the run would not end.
                if "continues in the background" not in str(error):
                    raise


def start():
    worker = multiprocessing.get_context("fork").Process(target=work, daemon=True)
    worker.start()
    return worker


def kill(worker):
    worker.kill()
    worker.join()
    assert worker.exitcode == -signal.SIGKILL, "a worker has failed"


def main(kills, seed=1):
    draw, hosts = random.Random(seed), set()
    for key in ("counter", "guarded"):
        store.put(key, b"0")
    with store.watch("counter") as counter, store.lock("kept") as kept:
        workers = [start() for _ in range(WORKERS)]
        for number in range(kills):
            if number % 3 == 0:  # the other kills may hit a takeover
                with store.watch("guarded") as progress:
                    progress.next(DEADLINE_S)
            time.sleep(draw.uniform(0, 0.1))
            if (victim := draw.randrange(WORKERS + 2)) < WORKERS:
                kill(workers[victim])
                workers[victim] = start()
            else:
                while (host := Path("data/lock").read_text()) in {"", *hosts}:
                    time.sleep(0.005)
                hosts.add(host)
                os.kill(int(host), signal.SIGKILL)
        for worker in workers:
            kill(worker)
        total = int(store.get("counter").value)
        assert [int(counter.next(DEADLINE_S).kv.value) for _ in range(total)] == list(range(1, total + 1))
        assert store.txn(compare=[kept.held])
    records = defaultdict(list)
    for kind, value in map(str.split, Path("journal").read_text().splitlines()):
        records[kind].append(int(value))
    for kind in ("counted", "guarded"):
        assert len(set(records[kind])) == len(records[kind]), f"an update was lost: a value was {kind} twice"
    assert max(records["counted"]) <= total <= len(records["attempted"])
    guarded = store.get("guarded")
    assert max(records["guarded"]) <= int(guarded.value) == guarded.version - 1
    assert hosts
    sys.stdout.write(f"{len(hosts)} hosts killed; { {kind: len(values) for kind, values in records.items()} }\n")


if __name__ == "__main__":
    journal = os.open("journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    with trimaran.open_store_blocking("data") as store:
        main(*map(int, sys.argv[1:]))
