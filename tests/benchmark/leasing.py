"""Leases as a load: ten thousand are kept alive over ten streams, with at most a hundred renewals waiting on each."""

from __future__ import annotations

import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc

from tests.benchmark.load import LoadError, Result, p99
from tests.benchmark.tally import Tally, ready
from tests.servers import Server
from trimaran.api.messages import LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse

PATH = "/etcdserverpb.Lease/LeaseKeepAlive"
LEASES = 10_000
TTL_S = 3_600
_CONNECTIONS = 10
_UNDER_WAY = 100
SHAPE = f"{_CONNECTIONS}x{_UNDER_WAY}"
_GRANTERS = 20


def grant(server: Server, leases: int) -> None:
    """Grant leases 1 to `leases`."""
    with grpc.insecure_channel(server.address) as channel, ThreadPoolExecutor(_GRANTERS) as threads:
        call = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
        list(threads.map(lambda n: call(LeaseGrantRequest(ID=n, TTL=TTL_S).SerializeToString()), range(1, leases + 1)))


class _Keeper:
    """One stream, and the leases that it renews in turn."""

    def __init__(self, stream: Tally, leases: range) -> None:
        self.stream = stream
        self.latencies_s: list[float] = []
        self._requests = [LeaseKeepAliveRequest(ID=lease).SerializeToString() for lease in leases]
        self._leases = leases
        self._sent = self._answered = 0
        self._sent_at: deque[float] = deque()

    def send(self, count: int) -> None:
        size = len(self._requests)
        self.stream.send([self._requests[n % size] for n in range(self._sent, self._sent + count)])
        self._sent += count
        self._sent_at.extend([time.perf_counter()] * count)

    def take(self, *, more: bool) -> None:
        self.stream.receive()
        now, taken = time.perf_counter(), 0
        for message in self.stream.messages():
            answer = LeaseKeepAliveResponse.FromString(message)
            if self._leases[self._answered % len(self._leases)] != answer.ID or answer.TTL != TTL_S:
                raise LoadError(f"unexpected response to a renewal: {answer}")
            self._answered += 1
            taken += 1
            self.latencies_s.append(now - self._sent_at.popleft())
        if more and taken:
            self.send(taken)

    @property
    def waits(self) -> bool:
        return bool(self._sent_at)


def kept_alive(server: Server, leases: int, seconds: float) -> Result:
    """Renewals per second of leases that `grant` has made. Raises LoadError if a lease is not renewed."""
    with ExitStack() as stack:
        parts = [range(first, leases + 1, _CONNECTIONS) for first in range(1, min(_CONNECTIONS, leases) + 1)]
        keepers = {
            stream: _Keeper(stream, part)
            for stream, part in ((stack.enter_context(Tally(server.address, PATH)), part) for part in parts)
        }
        began = time.perf_counter()
        for keeper in keepers.values():
            keeper.send(_UNDER_WAY)
        while waiting := [stream for stream, keeper in keepers.items() if keeper.waits]:
            more = time.perf_counter() - began < seconds
            for stream in ready(waiting):
                keepers[stream].take(more=more)
        took = time.perf_counter() - began
        latencies = [latency for keeper in keepers.values() for latency in keeper.latencies_s]
        return Result(len(latencies) / took, p99(latencies) * 1_000)
