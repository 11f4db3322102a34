"""`python -m tests.benchmark.cluster`: three members of etcd and of trimaran on one machine, alternately.

The load goes to the leader and to a follower. Six servers and the load share the machine's cores, and its disk does
three fsyncs for each write.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click
import grpc

from tests.benchmark.load import PUT, RANGE, LoadError, Result, Shape, Work, run
from tests.benchmark.rows import HEAD, Row, in_turns
from tests.servers import Server, free_port, require_tool
from trimaran.api.messages import StatusResponse

ROWS = ((PUT, Shape(10, 10)), (PUT, Shape(1, 1)), (RANGE, Shape(10, 10)), (RANGE, Shape(1, 1)))
OURS = "trimaran"
_CALIBRATION_REQUESTS = 500


def members(kind: str, program: list[str], folder: Path, *flags: str) -> list[Server]:
    """Three members that know each other, not started yet."""
    peers = {f"m{n}": f"http://127.0.0.1:{free_port()}" for n in range(3)}
    initial = ",".join(f"{name}={url}" for name, url in peers.items())
    made = []
    for name, peer in peers.items():
        url = f"http://127.0.0.1:{free_port()}"
        command = [*program, "--name", name, "--data-dir", str(folder / name / "data"), "--initial-cluster", initial]
        command += ["--listen-client-urls", url, "--advertise-client-urls", url]
        command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        made.append(Server(kind, [*command, *flags], url, folder / name))
    return made


@contextmanager
def started(
    servers: list[Server], credentials: grpc.ChannelCredentials | None = None
) -> Iterator[tuple[Server, Server]]:
    """(leader, a follower) of a cluster that runs until the end of the block."""
    try:
        with ThreadPoolExecutor(len(servers)) as threads:
            list(threads.map(Server.start, servers))
        lead = leader(servers, credentials)
        yield lead, next((server for server in servers if server is not lead), lead)
    finally:
        for server in servers:
            server.kill()


def leader(servers: list[Server], credentials: grpc.ChannelCredentials | None = None) -> Server:
    for server in servers:
        address = server.address
        with grpc.secure_channel(address, credentials) if credentials else grpc.insecure_channel(address) as channel:
            status = StatusResponse.FromString(channel.unary_unary("/etcdserverpb.Maintenance/Status")(b""))
        if status.leader == status.header.member_id:
            return server
    raise LoadError("the cluster has no leader")


def trio(kind: str, program: str, folder: Path) -> list[Server]:
    """Three members of this etcd, or of trimaran."""
    if kind == "trimaran":
        return members(kind, [sys.executable, "-m", "trimaran", "serve"], folder, "--log-level", "warn")
    return members("etcd", [program], folder)


@contextmanager
def running(folder: Path, programs: Mapping[str, str]) -> Iterator[dict[str, tuple[Server, Server]]]:
    """(leader, a follower) of trimaran and of each etcd, by label, until the end of the block."""
    with ExitStack() as stack:
        yield {
            kind: stack.enter_context(started(trio(kind, program, folder / kind)))
            for kind, program in ({OURS: ""} | dict(programs)).items()
        }


def rows(
    trios: Mapping[str, tuple[Server, Server]],
    rounds: int,
    seconds: float,
    folder: Path,
    wanted: Callable[[str], bool] = lambda _: True,
) -> Iterator[Row]:
    for work, shape in ROWS:
        for place, which in (("leader", 0), ("follower", 1)):
            name = f"{work.name}, 3 members, {place}"
            if not wanted(name):
                continue
            loads = {kind: _filling(pair[which], work, shape, seconds, folder) for kind, pair in trios.items()}
            mine = loads.pop(OURS)
            yield from in_turns(name, str(shape), loads, mine, rounds)


def _filling(server: Server, work: Work, shape: Shape, seconds: float, folder: Path) -> Callable[[], Result]:
    """The store's revision is not checked: a follower may not have applied the last writes yet."""
    each = shape.connections * shape.streams
    _, first = run(server.url, work, shape, max(_CALIBRATION_REQUESTS, each), folder)
    count = max(each, round(first.rate * seconds))
    return lambda: run(server.url, work, shape, count, folder)[1]


@click.command()
@click.option("--rounds", type=int, default=5, show_default=True, help="Rounds of each workload.")
@click.option("--seconds", type=float, default=2.0, show_default=True, help="Length of a load.")
@click.option(
    "--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench"), help="A directory on the disk to test."
)
def main(rounds: int, seconds: float, folder: Path) -> None:
    """Compare ratios within one run on one machine."""
    folder = folder.absolute() / "cluster"
    shutil.rmtree(folder, ignore_errors=True)
    try:
        with running(folder, {"etcd": require_tool("etcd")}) as trios:
            click.echo(HEAD)
            for row in rows(trios, rounds, seconds, folder):
                click.echo(row.line())
    except LoadError as error:
        raise click.ClickException(str(error)) from error
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
