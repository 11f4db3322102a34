"""`python -m tests.benchmark.sites`: the latency of a put from the first of two close sites, with a distant third one."""

import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from math import inf
from pathlib import Path

import click
import trio

import trimaran
from tests import servers

#: The round trip from the client to each member. All of a link's delay is on the way to its receiver.
ROUND_TRIPS_S = {"m1": 0.0, "m2": 0.004, "m3": 0.08}
PEER_DELAYS_S = {"m1": 0.002, "m2": 0.002, "m3": 0.078}


async def forward(source, sink, delay_s):
    async def deliver():
        async for due, data in waiting:
            await trio.sleep_until(due)
            await sink.send_all(data)

    arrived, waiting = trio.open_memory_channel(inf)
    async with trio.open_nursery() as nursery, arrived:
        nursery.start_soon(deliver)
        async for data in source:
            arrived.send_nowait((trio.current_time() + delay_s, data))


async def relay(port, delay_s, near):
    with suppress(OSError, ExceptionGroup):  # a member is starting or stopping
        async with await trio.open_tcp_stream("127.0.0.1", port) as far, trio.open_nursery() as nursery:
            nursery.start_soon(forward, near, far, delay_s)
            await forward(far, near, 0)
            nursery.cancel_scope.cancel()


def delayed(url, delay_s):
    """Another URL for this one, until the program ends."""
    port, handle = servers.free_port(), partial(relay, int(url.rpartition(":")[2]), delay_s)
    threading.Thread(
        target=trio.run, args=[partial(trio.serve_tcp, handle, port, host="127.0.0.1")], daemon=True
    ).start()
    return f"http://127.0.0.1:{port}"


def put_ms(urls):
    times_ms = []
    with trimaran.connect_blocking(urls) as client:
        for _ in range(70):
            began = time.perf_counter()
            client.put("key", bytes(256))
            times_ms.append(1000 * (time.perf_counter() - began))
    return statistics.mean(times_ms[10:])


def main():
    listening = {name: f"http://127.0.0.1:{servers.free_port()}" for name in PEER_DELAYS_S}
    peers = {name: delayed(url, PEER_DELAYS_S[name]) for name, url in listening.items()}
    initial = ",".join(f"{name}={url}" for name, url in peers.items())
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        members = {}
        for name, peer in peers.items():
            flags = f"--name={name}", f"--listen-peer-urls={listening[name]}", f"--initial-advertise-peer-urls={peer}"
            members[name] = servers.trimaran(Path(folder, name), *flags, f"--initial-cluster={initial}", may_fork=False)
        with ThreadPoolExecutor() as pool:  # each waits for the others
            list(pool.map(stack.enter_context, map(servers.running, members.values())))
        urls = {name: delayed(each.url, ROUND_TRIPS_S[name]) for name, each in members.items()}
        for leader, used in (("m3", "m1 m2 m3"), ("m1", "m1 m2 m3"), ("m1", "m1 m2"), ("m2", "m1 m2")):
            move_leader(members, leader)
            click.echo(f"leader {leader}, endpoints {used}: {put_ms([urls[name] for name in used.split()]):.0f} ms")


def move_leader(members, name):
    with trimaran.connect_blocking([each.url for each in members.values()]) as client:
        ids = {each.name: each.id for each in client.cluster.members()}
        [leader] = [each for each, number in ids.items() if number == client.maintenance.status().leader]
    with trimaran.connect_blocking(members[leader].url) as client:
        client.maintenance.move_leader(ids[name])


if __name__ == "__main__":
    main()
