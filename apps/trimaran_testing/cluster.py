"""A whole cluster in one process: nodes in one trio loop, connected by LocalNet or any transport, to stop and start."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import trio

from trimaran.hooks.log import Logger, QuietLog
from trimaran.node import EXISTING, NEW, Node, NodeConfig, NodeRemovedError, open_node
from trimaran.order import Role
from trimaran.platforms import require_posix
from trimaran_host.embedded.trio_node import EmbeddedNode, client_of
from trimaran_testing.local import LocalNet


class LocalCluster:
    """Members by name; create it with `open_cluster`. `nodes` has those that are open, `clients` a client of each.

    A member that was stopped starts again with its old data, if its storage is persistent, and has a new client.
    """

    def __init__(self, nursery: trio.Nursery, net: LocalNet, log: Logger) -> None:
        self.net = net
        self.nodes: dict[str, Node] = {}
        self.clients: dict[str, EmbeddedNode] = {}
        self.configs: dict[str, NodeConfig] = {}
        self._nursery = nursery
        self._log = log
        self._running: dict[str, tuple[trio.Event, trio.Event]] = {}

    def launch(self, config: NodeConfig) -> None:
        """Start opening a node. It appears in `nodes` once it has a leader and serves requests."""
        self.configs[config.name] = config
        stop, stopped = trio.Event(), trio.Event()
        self._running[config.name] = (stop, stopped)
        self._nursery.start_soon(self._run, config, stop, stopped)

    async def start(self, name: str) -> Node:
        """Open a member again, and wait until it is ready."""
        self.launch(self.configs[name])
        await self.until(lambda: name in self.nodes)
        return self.nodes[name]

    async def stop(self, name: str) -> None:
        """Stop a member as SIGTERM does: a leader first transfers its leadership."""
        stop, stopped = self._running[name]
        stop.set()
        await stopped.wait()

    def add(self, name: str, **settings: object) -> None:
        """Launch a member that was added to the cluster with the URL local://NAME:1."""
        url = _url(name)
        some = next(iter(self.configs.values()))
        initial = {config.name: config.initial_advertise_peer_urls[0] for config in self.configs.values()} | {name: url}
        made = replace(
            some,
            name=name,
            data_dir=some.data_dir.parent / name,
            listen_peer_urls=(url,),
            initial_advertise_peer_urls=(url,),
            initial_cluster=",".join(f"{each}={at}" for each, at in initial.items()),
            initial_cluster_state=EXISTING,
            **settings,  # type: ignore[arg-type]
        )
        self.launch(made)

    async def until(self, condition: Callable[[], object], within_s: float = 60.0) -> None:
        """Wait for a condition, which is checked every 10 ms. Raises TimeoutError."""
        with trio.move_on_after(within_s) as scope:
            while not condition():  # noqa: ASYNC110 - an arbitrary condition has no event to wait on
                await trio.sleep(0.01)
        if scope.cancelled_caught:
            raise TimeoutError(f"the cluster did not reach the expected state within {within_s:g} s")

    @property
    def leader(self) -> Node | None:
        """The open member that is the leader of the newest term."""
        leaders = [node for node in self.nodes.values() if node.status().role is Role.LEADER]
        return max(leaders, key=lambda node: node.status().term, default=None)

    async def _run(self, config: NodeConfig, stop: trio.Event, stopped: trio.Event) -> None:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._open, config, stop, nursery.cancel_scope)
                await stop.wait()
                if config.name not in self.nodes:
                    nursery.cancel_scope.cancel()  # it may still wait for the other members
        finally:
            self.nodes.pop(config.name, None)
            stopped.set()

    async def _open(self, config: NodeConfig, stop: trio.Event, scope: trio.CancelScope) -> None:
        try:
            async with open_node(config, log=self._log) as node:
                with client_of(node) as client:
                    self.nodes[config.name], self.clients[config.name] = node, client
                    await stop.wait()
        except NodeRemovedError:
            pass  # it was removed, and has stopped itself
        finally:
            self.nodes.pop(config.name, None)
            self.clients.pop(config.name, None)
            scope.cancel()


@asynccontextmanager
async def open_cluster(
    members: int, folder: Path, *, log: Logger | None = None, **settings: object
) -> AsyncIterator[LocalCluster]:
    """A new cluster with the members m1, m2, ..., ready to use.

    `settings` are fields of NodeConfig, the same for all. It needs trio; `trimaran_testing.failover` has the clusters
    for asyncio and threads.
    """
    if not trio.lowlevel.in_trio_run():
        raise RuntimeError("open_cluster requires trio: use open_cluster_asyncio from trimaran_testing.failover")
    async with launch_cluster({f"m{n}": settings for n in range(1, members + 1)}, folder, log) as cluster:
        yield cluster


@asynccontextmanager
async def launch_cluster(
    settings: Mapping[str, Mapping[str, object]], folder: Path, log: Logger | None = None
) -> AsyncIterator[LocalCluster]:
    """Like `open_cluster`, with the settings of each member under its name."""
    require_posix("an embedded node")
    net = LocalNet()
    urls = {name: _url(name) for name in settings}
    async with trio.open_nursery() as nursery:
        cluster = LocalCluster(nursery, net, log or QuietLog())
        for name, url in urls.items():
            given: dict[str, object] = {
                "storage": "memory",
                "listen_client_urls": (),
                "data_dir": folder / name,
                **settings[name],
            }
            cluster.launch(
                NodeConfig(
                    name=name,
                    listen_peer_urls=(url,),
                    initial_advertise_peer_urls=(url,),
                    initial_cluster=",".join(f"{each}={at}" for each, at in urls.items()),
                    initial_cluster_state=NEW,
                    transports={"local": net.plugin},
                    **given,  # type: ignore[arg-type]
                )
            )
        await cluster.until(lambda: len(cluster.nodes) == len(urls))
        yield cluster
        nursery.cancel_scope.cancel()


def _url(name: str) -> str:
    """Return a member's peer URL. It has a port, because the API accepts none without one."""
    return f"local://{name}:1"


__all__ = ["LocalCluster", "LocalNet", "QuietLog", "launch_cluster", "open_cluster"]
