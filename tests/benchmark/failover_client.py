"""A client that reads and writes all the time: `python -m tests.benchmark.failover_client LIBRARY ENDPOINTS TIMEOUT_S`.

LIBRARY is trio or asyncio. One task reads, one writes. For each input line "FROM UNTIL", in nanoseconds since 1970, it
prints a line of JSON. For reads and for writes, this has the longest time without a success in between, the last
success, and the failures. go_failover/main.go does the same with etcd's Go client.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import anyio.to_thread

import trimaran
from trimaran.api.errors import ApiError

_KEY = "benchmark/failover/trimaran"
_PAUSE_S = 0.002


class Loop:
    """One kind of request, repeated."""

    def __init__(self) -> None:
        self.successes: list[int] = []
        self.failures: list[int] = []
        self._last = ""

    async def run(self, ask: Callable[[], Awaitable[object]]) -> None:
        while True:
            try:
                await ask()
            except ApiError as error:
                self.failures.append(time.time_ns())
                self._last = f"{type(error).__name__}: {error}"
            else:
                self.successes.append(time.time_ns())
            await anyio.sleep(_PAUSE_S)

    def between(self, start: int, until: int) -> dict[str, Any]:
        before = longest = 0
        for at in self.successes:
            if at > until:
                break
            if at > start:
                longest = max(longest, at - before)
            before = at
        longest = max(longest, until - before)
        failures = sum(start < at <= until for at in self.failures)
        return {"gap_s": longest / 1e9, "last_ns": before, "failures": failures, "failure": self._last}


async def main(endpoints: str, timeout_s: float) -> None:
    async with trimaran.connect(endpoints, timeout_s=timeout_s) as client, anyio.create_task_group() as tasks:
        reads, writes = Loop(), Loop()
        tasks.start_soon(reads.run, lambda: client.get(_KEY))
        tasks.start_soon(writes.run, lambda: client.put(_KEY, b"v"))
        while line := await anyio.to_thread.run_sync(sys.stdin.readline):
            start, until = map(int, line.split())
            response = {"read": reads.between(start, until), "write": writes.between(start, until)}
            sys.stdout.write(json.dumps(response) + "\n")
            sys.stdout.flush()
        tasks.cancel_scope.cancel()


if __name__ == "__main__":
    anyio.run(main, sys.argv[2], float(sys.argv[3]), backend=sys.argv[1])
