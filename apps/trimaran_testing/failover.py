"""A cluster for the failover tests of asyncio and threaded programs. Its members run in one thread of the test process.

Each member has a client URL that stays the same across restarts, and keeps its data on disk.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import trio

from trimaran.client import Client
from trimaran.errors import LeaseNotFound
from trimaran.hooks.log import Logger
from trimaran_client.blocking.waiting import call_in
from trimaran_client.threads.portal import Portal
from trimaran_testing.cluster import LocalCluster, launch_cluster

T = TypeVar("T")

#: A member that restarts needs its log, and elections take half of the usual time.
_DEFAULTS: Final = {"storage": "sqlite", "heartbeat_interval_s": 0.05, "election_timeout_s": 0.5}


class _Faults:
    """The part in the cluster's thread. The port of a stopped member stays bound, so that nothing else takes it."""

    def __init__(self, cluster: LocalCluster, ports: dict[str, int], reserved: ExitStack) -> None:
        self.urls = {name: _url(port) for name, port in ports.items()}
        self._cluster = cluster
        self._ports = ports
        self._reserved = reserved
        self._stopped: dict[str, socket.socket] = {}
        self._isolated: set[str] = set()
        self._one_at_a_time = trio.Lock()

    async def leader(self) -> str:
        def reachable() -> str:
            leader = self._cluster.leader
            return "" if leader is None or leader.config.name in self._isolated else leader.config.name

        await self._cluster.until(reachable)
        return reachable()

    async def stop(self, names: tuple[str, ...]) -> None:
        async with self._one_at_a_time:
            for name in self._known(names):
                if name not in self._stopped:
                    await self._cluster.stop(name)
                    self._stopped[name] = self._reserved.enter_context(_bound(self._ports[name]))

    async def start(self, names: tuple[str, ...]) -> None:
        cluster = self._cluster
        async with self._one_at_a_time:
            for name in self._known(names):
                if name in self._stopped:
                    self._stopped.pop(name).close()
                    cluster.launch(cluster.configs[name])
        connected = self._ports.keys() - self._stopped.keys() - self._isolated
        if 2 * len(connected) > len(self._ports):  # without a majority, no member becomes ready
            await cluster.until(lambda: connected <= cluster.nodes.keys())

    async def restart(self, names: tuple[str, ...]) -> None:
        await self.stop(names)
        await self.start(names)

    async def isolate(self, name: str) -> None:
        self._isolated.update(self._known((name,)))
        self._cluster.net.isolate(name, [other for other in self._ports if other != name])

    async def heal(self) -> None:
        self._isolated.clear()
        self._cluster.net.heal()

    async def expire_lease(self, lease_id: int) -> None:
        await (await self._client()).lease_revoke(lease_id)

    async def expire_leases(self) -> None:
        client = await self._client()
        for lease_id in await client.leases():
            try:
                await client.lease_revoke(lease_id)
            except LeaseNotFound:
                continue  # it has ended in the meantime

    async def _client(self) -> Client:
        return self._cluster.clients[await self.leader()]

    def _known(self, names: tuple[str, ...]) -> tuple[str, ...]:
        """No names stand for all."""
        for name in set(names) - self._ports.keys():
            raise ValueError(f"unknown member {name!r}: the members are {', '.join(self._ports)}")
        return names or tuple(self._ports)


def _bound(port: int) -> socket.socket:
    """A socket that holds the port. It does not listen, so connections are refused."""
    bound = socket.socket()
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind(("127.0.0.1", port))
    except OSError:
        bound.close()
        raise
    return bound


def _url(port: int) -> str:
    return f"http://127.0.0.1:{port}"


@asynccontextmanager
async def _open(members: int, folder: Path, log: Logger | None, settings: dict[str, object]) -> AsyncIterator[_Faults]:
    with ExitStack() as reserved:
        with ExitStack() as choosing:
            ports = {f"m{n + 1}": choosing.enter_context(_bound(0)).getsockname()[1] for n in range(members)}
        own = {name: {**_DEFAULTS, **settings, "listen_client_urls": (_url(port),)} for name, port in ports.items()}
        async with launch_cluster(own, folder, log) as cluster:
            yield _Faults(cluster, ports, reserved)


class _Members:
    def __init__(self, portal: Portal[_Faults], faults: _Faults) -> None:
        self._portal = portal
        self._faults = faults

    @property
    def names(self) -> tuple[str, ...]:
        """m1, m2, and so on."""
        return tuple(self._faults.urls)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The client URLs of all members, for `trimaran.connect` or any etcd client."""
        return tuple(self._faults.urls.values())

    def endpoint(self, name: str) -> str:
        return self._faults.urls[name]


class BlockingTestCluster(_Members):
    """Any thread can call its methods. Each returns when the change has taken effect, or raises TimeoutError."""

    def leader(self) -> str:
        """Wait for a leader that is not isolated, and return its name."""
        return call_in(self._portal, self._faults.leader)

    def stop(self, *names: str) -> None:
        """Stop these members, or all, as SIGTERM does: a leader first transfers its leadership."""
        call_in(self._portal, self._faults.stop, names)

    def start(self, *names: str) -> None:
        """Start these members, or all, with their old data. If a majority is connected, wait until it serves clients."""
        call_in(self._portal, self._faults.start, names)

    def restart(self, *names: str) -> None:
        """`stop`, and then `start`."""
        call_in(self._portal, self._faults.restart, names)

    def isolate(self, name: str) -> None:
        """Cut a member off from the others, without warning. Clients can still reach it."""
        call_in(self._portal, self._faults.isolate, name)

    def heal(self) -> None:
        """Undo all isolation."""
        call_in(self._portal, self._faults.heal)

    def expire_lease(self, lease_id: int) -> None:
        """End a lease now, which deletes its keys. Raises LeaseNotFound.

        Locks, leaderships and jobs notice immediately. A bare lease or session notices at its next renewal.
        """
        call_in(self._portal, self._faults.expire_lease, lease_id)

    def expire_leases(self) -> None:
        """End all leases, as a long outage of the clients would."""
        call_in(self._portal, self._faults.expire_leases)

    def for_asyncio(self) -> AsyncioTestCluster:
        """The same cluster, with methods that do not block an event loop."""
        return AsyncioTestCluster(self._portal, self._faults)


class AsyncioTestCluster(_Members):
    """The methods of `BlockingTestCluster`, to be awaited in any asyncio loop."""

    async def leader(self) -> str:
        return await self._call(self._faults.leader)

    async def stop(self, *names: str) -> None:
        await self._call(self._faults.stop, names)

    async def start(self, *names: str) -> None:
        await self._call(self._faults.start, names)

    async def restart(self, *names: str) -> None:
        await self._call(self._faults.restart, names)

    async def isolate(self, name: str) -> None:
        await self._call(self._faults.isolate, name)

    async def heal(self) -> None:
        await self._call(self._faults.heal)

    async def expire_lease(self, lease_id: int) -> None:
        await self._call(self._faults.expire_lease, lease_id)

    async def expire_leases(self) -> None:
        await self._call(self._faults.expire_leases)

    async def _call(self, method: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        return await asyncio.wrap_future(self._portal.submit(method, *arguments))


@contextmanager
def open_cluster_blocking(
    members: int, folder: Path, *, log: Logger | None = None, **settings: object
) -> Iterator[BlockingTestCluster]:
    """Run a cluster of that many `members` inside this process, with its data in `folder`, to test what happens when one fails.

    >>> from pathlib import Path
    >>> from trimaran_testing.failover import open_cluster_blocking
    >>> with open_cluster_blocking(3, Path("cluster")) as cluster, trimaran.connect_blocking(cluster.endpoints) as client:
    ...     cluster.restart(cluster.leader())
    ...     client.get("missing") is None
    True

    `settings` are fields of NodeConfig, the same for all members.
    """
    portal = Portal(partial(_open, members, folder, log, settings), "cluster")
    faults = portal.open()
    try:
        yield BlockingTestCluster(portal, faults)
    finally:
        closed = portal.close()
        portal.join()
        closed.result()


@asynccontextmanager
async def open_cluster_asyncio(
    members: int, folder: Path, *, log: Logger | None = None, **settings: object
) -> AsyncIterator[AsyncioTestCluster]:
    """`open_cluster_blocking` for asyncio. Any task can exit the block."""
    portal = Portal(partial(_open, members, folder, log, settings), "cluster")
    try:
        yield AsyncioTestCluster(portal, await asyncio.wrap_future(portal.start()))
    finally:
        await asyncio.shield(asyncio.wrap_future(portal.close()))
        portal.join()
