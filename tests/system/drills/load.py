"""Writers that continue during everything that a drill does to the cluster, and the list of acknowledged writes."""

from __future__ import annotations

import itertools
import threading

import grpc

from tests.system.cluster.client import Client
from tests.system.cluster.harness import wait_for
from tests.system.drills.world import HOSTS, World


class Load:
    """Puts keys that no other client writes. Each put is tried at one member after the other until it is acknowledged."""

    def __init__(self, world: World) -> None:
        self.acknowledged: dict[bytes, bytes] = {}
        self._addresses = [f"127.0.0.1:{world.ports[host][0]}" for host in HOSTS[:3]]
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._write)

    def __enter__(self) -> Load:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        self._thread.join()

    def _write(self) -> None:
        clients = [Client(address) for address in self._addresses]
        turn = itertools.cycle(clients)
        for number in itertools.count():
            key, value = b"load/%06d" % number, b"%d" % number
            while not self._ending.is_set():
                try:
                    next(turn).put(key, value)
                except grpc.RpcError:
                    continue
                self.acknowledged[key] = value
                break
            # Other processes need the processor, too.
            self._ending.wait(0.01)
            if self._ending.is_set():
                break
        for client in clients:
            client.close()

    def progress(self, count: int = 50) -> None:
        """Wait until this many more writes have been acknowledged."""
        until = len(self.acknowledged) + count
        wait_for(f"{count} more writes", lambda: len(self.acknowledged) >= until)


def verify(world: World, acknowledged: dict[bytes, bytes]) -> None:
    """Check that every acknowledged write exists on every member, and that all members store the same."""
    revision = 0
    for host in HOSTS[:3]:
        response = world.client(host).range(b"\0", b"\0", timeout_s=30)
        revision = revision or response.header.revision
        found = {kv.key: kv.value for kv in response.kvs}
        lost = {key: value for key, value in acknowledged.items() if found.get(key) != value}
        assert not lost, f"{host} has lost {sorted(lost)[:3]}"
    assert len({world.client(host).hash_kv(revision) for host in HOSTS[:3]}) == 1
