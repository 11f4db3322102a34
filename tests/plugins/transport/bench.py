"""Compares the peer transports on one machine: `python -m tests.plugins.transport.bench`.

Both sides share a process and a trio loop, so a result is one core's work for sender and receiver together.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import trio

from tests.plugins.transport.suites import NaclSuite, TcpSuite, TlsSuite
from trimaran.hooks.transport import Link
from trimaran_testing.transport import Members
from trimaran_testing.transport_bench import Bench

_DIALS = 100
_ROUND_TRIPS = 5000


async def _pump(sender: Link, receiver: Link, messages: Sequence[bytes], times: int) -> float:
    """The seconds until all messages have arrived."""

    async def send() -> None:
        for _ in range(times):
            await sender.send(messages)

    begun, missing = time.perf_counter(), len(messages) * times
    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        while missing:
            missing -= len(await receiver.receive())
    return time.perf_counter() - begun


async def _round_trips(near: Link, far: Link) -> float:
    """Median time for a 200-byte message and a 50-byte response, as for an append of one small entry."""
    taken = []
    for _ in range(_ROUND_TRIPS):
        begun = time.perf_counter()
        await near.send([bytes(200)])
        await far.receive()
        await far.send([bytes(50)])
        await near.receive()
        taken.append(time.perf_counter() - begun)
    return statistics.median(taken)


async def _measure(members: Members) -> str:
    async with Bench(members) as bench:
        listening, dialing = bench.open_both()
        async with bench.serving(listening) as links:
            begun = time.perf_counter()
            for _ in range(_DIALS):
                await (await dialing.dial(listening.urls[0], b"hello")).aclose()
                await links.receive()
            dial = (time.perf_counter() - begun) / _DIALS
            near = await bench.dial(dialing, listening.urls[0])
            far = await links.receive()
            trip = await _round_trips(near, far)
            large = 400 / await _pump(near, far, [bytes(1 << 20)], 400)
            small = 32 * 5000 / await _pump(near, far, [bytes(300)] * 32, 5000)
    return f"| {bench.plugin.name} | {dial * 1e3:.1f} ms | {trip * 1e6:.0f} us | {large:.0f} MiB/s | {small / 1e3:.0f} k/s |"


def main() -> None:
    write = sys.stdout.write
    write(
        "| transport | dial and accept | round trip | 1 MiB messages | 300-byte messages, 32 a send |\n|---|---|---|---|---|\n"
    )
    for case in (TcpSuite(), TlsSuite(), NaclSuite()):
        with tempfile.TemporaryDirectory() as folder:
            write(trio.run(_measure, case.open(Path(folder))) + "\n")


if __name__ == "__main__":
    main()
