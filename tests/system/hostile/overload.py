"""Memory under overload, measured: `python -m tests.system.hostile.overload` prints RSS before, at the peak and after.

Each load has its own member (SQLite and segments, as by default), runs until its clients have sent all they can,
and then pauses for a moment.
"""

from __future__ import annotations

import collections
import contextlib
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc

from tests.plugins.frontend.etcd.peer import message, settings
from tests.servers import Server, running, trimaran
from tests.system.hostile.attacks import PUT, RANGE, WATCH, many_files
from tests.system.hostile.raw import OPEN_HELLO, data, headers, many, request
from tests.system.hostile.witness import memory_mib, witness
from trimaran.api.messages import PutRequest, RangeRequest, WatchCreateRequest, WatchRequest
from trimaran_h2 import frames as f

MIB = 1024 * 1024
ZERO_WINDOWS = f.PREFACE + settings(initial_window_size=0)

Load = Callable[[Server], None]


def fill(server: Server, count: int, size: int) -> None:
    with grpc.insecure_channel(server.address) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        for start in range(0, count, 500):
            futures = [
                put.future(PutRequest(key=b"k/%06d" % at, value=random.randbytes(size)).SerializeToString(), timeout=60)
                for at in range(start, min(start + 500, count))
            ]
            for future in futures:
                future.result()


def nothing(server: Server) -> None:
    """Only the normal client, which runs alongside every load."""


def unfinished_puts(server: Server) -> None:
    """The beginning of each request, as much as the window allows."""
    body = message(PutRequest(key=b"p", value=bytes(MIB)).SerializeToString())[:65_000]
    with many(server.port, 200) as clients:
        for stream_id in range(1, 121, 2):
            for client in clients:
                client.stuff(headers(stream_id, PUT) + data(stream_id, body, end=False))
        stay(server)


def large_puts(server: Server) -> None:
    """From a client that follows the rules; some requests are refused because there are too many."""
    body = PutRequest(key=b"p", value=bytes(MIB)).SerializeToString()
    with contextlib.ExitStack() as stack:
        own = [("grpc.use_local_subchannel_pool", 1)]
        channels = [stack.enter_context(grpc.insecure_channel(server.address, own)) for _ in range(40)]
        puts = [channel.unary_unary(PUT) for channel in channels]
        futures = [put.future(body, timeout=60) for put in puts for _ in range(25)]
        codes = collections.Counter(future.code() for future in futures)
        sys.stderr.write(f"{dict(codes)}\n")


def unread_ranges(server: Server, hello: bytes = ZERO_WINDOWS) -> None:
    asked = RangeRequest(key=b"k/", range_end=b"k0").SerializeToString()
    with many(server.port, 100, hello) as clients:
        for client in clients:
            client.stuff(b"".join(request(n, RANGE, asked) for n in range(1, 201, 2)))
        stay(server)


def unread_sockets(server: Server) -> None:
    unread_ranges(server, OPEN_HELLO)


def watchers(server: Server) -> None:
    create = WatchRequest(create_request=WatchCreateRequest(key=b"witness")).SerializeToString()
    with many(server.port, 1, ZERO_WINDOWS) as [client]:
        client.send(headers(1, WATCH) + data(1, message(create) * 10_000, end=False))
        stay(server)


def streams(server: Server) -> None:
    with many(server.port, 20) as clients:
        for stream_id in range(1, 4001, 2):
            for client in clients:
                client.send(headers(stream_id, WATCH))
        stay(server)


def idle_connections(server: Server) -> None:
    with many_files(5_000), many(server.port, 5_000):
        stay(server)


def stay(server: Server, seconds: float = 3.0) -> None:
    """Give the member time to handle its requests."""
    assert server.process is not None
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        assert server.process.poll() is None, server.log_tail()
        time.sleep(0.1)


#: name: ((number of keys before the load, bytes in each value), the load)
LOADS: dict[str, tuple[tuple[int, int], Load]] = {
    "a normal client alone": ((0, 0), nothing),
    "200 connections x 60 puts of 1 MiB, begun and left": ((0, 0), unfinished_puts),
    "40 connections x 25 puts of 1 MiB": ((0, 0), large_puts),
    "100 connections x 100 ranges of 10,000 keys, windows closed": ((10_000, 100), unread_ranges),
    "100 connections x 100 ranges of 10,000 keys, sockets not read": ((10_000, 100), unread_sockets),
    "10,000 watches on a stream that is not read": ((0, 0), watchers),
    "20 connections x 2,000 watch streams": ((0, 0), streams),
    "5,000 idle connections": ((0, 0), idle_connections),
}


def measure(name: str) -> tuple[float, float, float]:
    (count, size), load = LOADS[name]
    with tempfile.TemporaryDirectory() as directory, running(trimaran(Path(directory) / "member")) as server:
        fill(server, count, size)
        with witness(server) as normal:
            normal.rounds(500)
            assert server.process is not None
            pid = server.process.pid
            before = memory_mib(pid)
            with contextlib.suppress(OSError):  # without this file, the peak counts from the process's start
                Path(f"/proc/{pid}/clear_refs").write_text("5")
            load(server)
            normal.rounds(3)
            stay(server, 1.0)
            return before, memory_mib(pid, "VmHWM"), memory_mib(pid)


def rows(names: list[str]) -> Iterator[str]:
    yield "| load | before | at most | after |"
    yield "|---|---|---|---|"
    for name in names:
        before, peak, after = measure(name)
        yield f"| {name} | {before:.0f} | {peak:.0f} | {after:.0f} |"


if __name__ == "__main__":
    for line in rows([name for name in LOADS if not sys.argv[1:] or any(each in name for each in sys.argv[1:])]):
        sys.stdout.write(line + "\n")
        sys.stdout.flush()
