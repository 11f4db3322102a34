"""Watchers as a load: a hundred on one busy prefix, whose events are all counted, and ten thousand on unused keys.

They share ten connections. Events are counted by their key, which each event contains once.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.benchmark import store
from tests.benchmark.load import PUT, VALUE, LoadError, Result, Shape, Work, run
from tests.benchmark.tally import Tally, ready
from tests.servers import Server
from trimaran.api.messages import PutRequest, WatchCreateRequest, WatchRequest, WatchResponse

PATH = "/etcdserverpb.Watch/Watch"
PREFIX = b"benchmark/hot/"
_KEY = PREFIX + b"key-0000"
HOT = Work("Put", PUT.path, PutRequest(key=_KEY, value=VALUE), writes=1)
WRITERS = Shape(10, 10)
_CONNECTIONS = 10


def _of_prefix(_: int) -> WatchCreateRequest:
    return WatchCreateRequest(key=PREFIX, range_end=PREFIX[:-1] + b"0")


def _of_quiet_key(number: int) -> WatchCreateRequest:
    return WatchCreateRequest(key=b"benchmark/quiet/%08d" % number)


@contextmanager
def watchers(server: Server, count: int, *, hot: bool) -> Iterator[list[Tally]]:
    """Create this many watches until the end of the block: all on the busy prefix, or each on a key without writes."""
    make = _of_prefix if hot else _of_quiet_key
    with ExitStack() as stack:
        streams = [stack.enter_context(Tally(server.address, PATH)) for _ in range(min(_CONNECTIONS, count))]
        for place, stream in enumerate(streams):
            numbers = range(place, count, len(streams))
            stream.send([WatchRequest(create_request=make(n)).SerializeToString() for n in numbers])
            created = 0
            while created < len(numbers):
                stream.receive()
                for message in stream.messages():
                    answer = WatchResponse.FromString(message)
                    if not answer.created or answer.canceled:
                        raise LoadError(f"{server.kind}: unexpected response to a watch: {answer}")
                    created += 1
        yield streams


def delivered(server: Server, watches: int, writes: int, folder: Path) -> Result:
    """Events per second, from the first write until all watchers have got the events of all writes."""
    with watchers(server, watches, hot=True) as streams, ThreadPoolExecutor(1) as thread:
        expected = watches * writes
        began = time.perf_counter()
        writing = thread.submit(run, server.url, HOT, WRITERS, writes, folder)
        seen = 0
        while seen < expected:
            for stream in ready(streams):
                stream.receive()
                seen += stream.count(_KEY)
            if writing.done():
                writing.result()  # raises if the load failed, because the missing events will never come
        seconds = time.perf_counter() - began
        if seen != expected:
            raise LoadError(f"{server.kind}: {watches} watchers of {writes} writes received {seen} events")
        return Result(expected / seconds, writing.result()[1].p99_ms)


def beside_idle(server: Server, watches: int, requests: int, folder: Path) -> Result:
    """Put while this many watchers watch other keys."""
    with watchers(server, watches, hot=False):
        return store.load(server, PUT, WRITERS, requests, folder)
