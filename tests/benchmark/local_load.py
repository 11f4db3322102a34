"""One round of local.py for one store, in a fresh process and an empty working directory. Prints JSON. Needs Linux."""

import itertools
import json
import os
import sys
import threading
import time
from pathlib import Path
from random import Random

from tests.benchmark.local_stores import STORES

KEYS = [f"key/{number:03}" for number in range(200)]
WORKERS = 8
_random = os.urandom(256)
#: They differ, because SQLite does not write a page that has not changed.
VALUES = [b"%04d" % number + _random[4:] for number in range(1009)]


def operations(store):
    values, numbers, random = itertools.cycle(VALUES), itertools.count(), Random(1)

    def get(key):
        assert store.get(key) is not None

    return {
        "get": get,
        "first get of a missing key": lambda _: store.get(f"missing/{next(numbers)}"),
        "get with 5 % puts": lambda key: store.put(key, next(values)) if random.random() < 0.05 else get(key),
        "put": lambda key: store.put(key, next(values)),
        "put with a TTL": store.put_with_ttl and (lambda key: store.put_with_ttl(key, next(values))),
        "increment": lambda _: store.increment("counter"),
    }


def keys_for(seconds):
    ends_at = time.monotonic() + seconds
    return itertools.takewhile(lambda _: time.monotonic() < ends_at, itertools.cycle(KEYS))


def repeat(operation, seconds):
    return sum(1 for _ in map(operation, keys_for(seconds)))


class Meter:
    """Measures this process and the store's server, from now on."""

    def __init__(self, name, server):
        self._server = int(Path("data/lock").read_text()) if name == "shared" else server
        self._began, self._cpu_s = time.monotonic(), self._used_s()

    def _used_s(self):
        """Linux derives the ID of a process's CPU clock from its process ID."""
        return time.process_time() + (self._server and time.clock_gettime(~self._server << 3 | 2))

    def cpu_us(self, calls):
        return (self._used_s() - self._cpu_s) / calls * 1e6

    def rate(self, calls):
        return calls / (time.monotonic() - self._began)


def concurrently(start_worker, get_store, what, seconds):
    """Calls per second of all workers, from when all are ready."""
    import multiprocessing

    counts = multiprocessing.SimpleQueue()

    def work():
        calls = None
        try:
            operation = operations(get_store())[what]
            for key in KEYS * 2 if what == "get" else KEYS[:1]:  # reads are measured warm, as from one thread
                operation(key)
            ready.wait(60)
            calls = repeat(operation, max(began.value + seconds - time.monotonic(), 0))
        finally:
            counts.put(calls)

    began = multiprocessing.RawValue("d")
    ready = multiprocessing.Barrier(WORKERS, lambda: setattr(began, "value", time.monotonic()))
    workers = [start_worker(target=work) for _ in range(WORKERS)]
    for worker in workers:
        worker.start()
    rate = sum(counts.get() for _ in workers) / (time.monotonic() - began.value)
    for worker in workers:
        worker.join()
    return rate


async def get_from_asyncio(name, server, seconds):
    async with STORES[name].open_async() as store:
        for _ in range(3):  # the first passes warm up
            meter = Meter(name, server)
            found = [await store.get(key) is not None for key in keys_for(seconds)]
        assert all(found)
        return meter.cpu_us(len(found))


def measure(name, server, seconds):
    kind, began = STORES[name], time.monotonic()
    kind.load()
    imported = time.monotonic()
    store = kind()
    store.get(KEYS[0])
    found = {"import, ms": (imported - began) * 1e3, "open, ms": (time.monotonic() - imported) * 1e3}
    import asyncio
    import multiprocessing

    for key in KEYS:
        store.put(key, _random)
    for what, operation in (operations(store) | getattr(store, "recipes", dict)()).items():
        if operation:
            repeat(operation, seconds / 4)
            meter = Meter(name, server)
            calls = repeat(operation, seconds)
            found |= {f"{what}, CPU µs": meter.cpu_us(calls), f"{what}, per second": meter.rate(calls)}
    for key in KEYS:  # without the TTLs of an earlier load
        store.put(key, _random)
    for what in ("get", "put"):
        found[f"{what}, 8 threads, per second"] = concurrently(threading.Thread, lambda: store, what, seconds)
    store.close()
    for what in () if name == "embedded" else ("get", "put"):
        fork = multiprocessing.get_context("fork").Process
        found[f"{what}, 8 processes, per second"] = concurrently(fork, kind, what, seconds)
    return found | {"get from asyncio, CPU µs": asyncio.run(get_from_asyncio(name, server, seconds))}


if __name__ == "__main__":
    json.dump(measure(sys.argv[1], int(sys.argv[2]), float(sys.argv[3])), sys.stdout)
