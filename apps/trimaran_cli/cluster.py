"""The group `trimaran cluster`, and its `demo`: a whole cluster in one process, with a live table of its members."""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import click
import trio
from rich.box import SIMPLE
from rich.console import Console
from rich.live import Live
from rich.table import Table

from trimaran.failures import failures_of
from trimaran.hooks.frontend import FrontendError
from trimaran.hooks.transport import TransportError
from trimaran.node import Node, NodeConfig
from trimaran.order import Role
from trimaran_cli.deployment.commands import init, run
from trimaran_cli.deployment.members import add_member, remove_member, replace_member
from trimaran_cli.deployment.restoring import restore
from trimaran_cli.deployment.users import add_user, remove_user, renew
from trimaran_cli.plugin_flags import PluginFlag
from trimaran_cli.temporary import command_folder
from trimaran_cli.values import Duration
from trimaran_cli.wrapping import WrappingGroup
from trimaran_testing.cluster import LocalCluster, QuietLog
from trimaran_testing.local import LocalNet

#: The interval between updates of the table.
REFRESH_S = 0.25
#: How long a stopped member stays down.
DOWNTIME_S = 3.0
#: The width of the table in a file or a pipe.
_WIDTH = 110


@click.group(
    cls=WrappingGroup,
    commands=[init, run, add_user, remove_user, add_member, remove_member, replace_member, renew, restore],
)
def cluster() -> None:
    """Create, run and maintain a secure cluster, or try a demo."""


@cluster.command()
@click.option("--members", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of members.")
@click.option(
    "--port",
    type=click.IntRange(1, 65_000),
    default=2379,
    show_default=True,
    help="Client port of the first member; peer ports and other members use the ports after it.",
)
@click.option(
    "--storage",
    cls=PluginFlag,
    default="memory",
    show_default=True,
    help="Storage plugin; the data is deleted when the demo ends.",
)
@click.option(
    "--stop-leader-every",
    type=Duration(),
    default=None,
    help="Interval at which to stop the leader and restart it, to watch elections. Requires --storage sqlite.",
)
@click.option("--for", "duration_s", type=Duration(), default=None, help="Run time.  [default: until Ctrl-C]")
def demo(members: int, port: int, storage: str, stop_leader_every: float | None, duration_s: float | None) -> None:
    """Run a cluster in this process, and show its leader, terms, indices and lag.

    Any etcd client can use it. The data is deleted on exit.
    """
    if stop_leader_every is not None and storage == "memory":
        raise click.UsageError("--stop-leader-every requires storage that survives a restart: add --storage sqlite")
    with command_folder() as folder:
        demonstration = Demo(members, port, storage, folder, stop_leader_every, duration_s)
        try:
            trio.run(demonstration.run)
        except BaseExceptionGroup as group:
            known, rest = group.split((TransportError, FrontendError))
            if known is None or rest is not None:
                raise
            raise click.ClickException(str(failures_of(known)[0])) from group


@dataclass
class Demo:
    members: int
    port: int
    storage: str
    folder: Path
    stop_leader_every_s: float | None
    duration_s: float | None

    def configs(self) -> list[NodeConfig]:
        names = [f"m{n}" for n in range(1, self.members + 1)]
        peers = {name: f"http://127.0.0.1:{self.port + 2 * at + 1}" for at, name in enumerate(names)}
        return [
            NodeConfig(
                name=name,
                data_dir=self.folder / name,
                storage=self.storage,
                listen_client_urls=(f"http://127.0.0.1:{self.port + 2 * at}",),
                listen_peer_urls=(peers[name],),
                initial_advertise_peer_urls=(peers[name],),
                initial_cluster=",".join(f"{each}={url}" for each, url in peers.items()),
            )
            for at, name in enumerate(names)
        ]

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
                cluster = LocalCluster(nursery, LocalNet(), QuietLog())
                configs = self.configs()
                for config in configs:
                    cluster.launch(config)
                nursery.start_soon(self._show, cluster)
                if self.stop_leader_every_s is not None:
                    nursery.start_soon(self._restart_leaders, cluster, self.stop_leader_every_s)
                with trio.move_on_after(self.duration_s if self.duration_s is not None else float("inf")):
                    await anext(signals)
                nursery.cancel_scope.cancel()

    async def _show(self, cluster: LocalCluster) -> None:
        endpoints = ",".join(config.listen_client_urls[0] for config in cluster.configs.values())
        click.echo("Try this in another terminal:")
        click.echo(f"  export ETCDCTL_ENDPOINTS={endpoints}")
        click.echo("  etcdctl put hello world")
        click.echo("  etcdctl endpoint status -w table\n")
        console = Console(width=None if sys.stdout.isatty() else _WIDTH)
        if sys.stdout.isatty():
            with Live(console=console, auto_refresh=False) as live:
                while True:
                    live.update(table(cluster), refresh=True)
                    await trio.sleep(REFRESH_S)
        shown = None
        while True:  # in a file or a pipe: a new table for each new leader
            leader = cluster.leader
            found = (leader.config.name if leader else None, len(cluster.nodes))
            if found != shown:
                shown = found
                console.print(table(cluster))
            await trio.sleep(REFRESH_S)

    async def _restart_leaders(self, cluster: LocalCluster, every_s: float) -> None:
        while True:
            await trio.sleep(every_s)
            leader = cluster.leader
            if leader is not None and len(cluster.nodes) == self.members:
                name = leader.config.name
                await cluster.stop(name)
                await trio.sleep(DOWNTIME_S)
                await cluster.start(name)


def table(cluster: LocalCluster) -> Table:
    """The state of each member. The lag is the number of committed entries that the member has not applied."""
    made = Table(box=SIMPLE, pad_edge=False)
    for heading in ("member", "id", "role", "term", "commit", "applied", "lag", "revision", "keys", "endpoint"):
        made.add_column(heading, no_wrap=True)
    commit = max((node.status().commit_index for node in cluster.nodes.values()), default=0)
    for name in cluster.configs:
        node = cluster.nodes.get(name)
        made.add_row(name, *(_cells(node, commit) if node is not None else ["", "[red]stopped"]), style=_style(node))
    return made


def _cells(node: Node, commit: int) -> Iterable[str]:
    status = node.status()
    role = status.role.name.lower().replace("_", "-")
    if status.is_learner:
        mode = status.learner_mode
        role = f"learner ({mode.name.lower().replace('_', '-')})" if mode else "learner"
    lag = commit - status.applied_index
    numbers = (status.term, status.commit_index, status.applied_index, lag, status.revision, status.keys)
    urls = [url.partition("://")[2] for frontend in node.frontends for url in frontend.urls]
    return [f"{status.member_id:x}", role, *map(str, numbers), ", ".join(urls)]


def _style(node: Node | None) -> str:
    return "bold" if node is not None and node.status().role is Role.LEADER else ""
