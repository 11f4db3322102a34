"""`python -m tests.benchmark.failover`: how long clients (ours and etcd's) get no response when a member dies.

Three members of etcd, then of trimaran, on this machine. Each client has all three endpoints, reads (linearizable) and
writes all the time, and retries immediately after a failure. All clients see the same faults. A gap is the longest time
between two successes of one client after the fault. When a leader dies, every client has to wait for an election; when
a follower dies, the gap depends on the client alone.
"""

from __future__ import annotations

import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from typing import Any

import click

from tests.benchmark.cluster import leader, members
from tests.benchmark.load import LoadError
from tests.servers import REPOSITORY, Server, require_tool

GO = Path(__file__).parent / "go_failover"
CLIENTS = ("trio", "asyncio", "go")
COMMANDS = {"etcd": ["etcd"], "trimaran": [sys.executable, "-m", "trimaran", "serve"]}
#: A client has recovered once its gaps are shorter than this.
_STEADY_S = 0.25
_GIVE_UP_S = 60.0


class Client:
    """A process that reads and writes all the time."""

    def __init__(self, name: str, command: Sequence[str]) -> None:
        self.name = name
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=REPOSITORY, text=True
        )

    def between(self, start: int, until: int) -> dict[str, dict[str, Any]]:
        """{"read": results, "write": results} for the time between two moments, in nanoseconds."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f"{start} {until}\n")
        self._process.stdin.flush()
        line = self._process.stdout.readline()
        if not line:
            raise LoadError(f"the client ({self.name}) exited with {self._process.wait()}; see its error output")
        response: dict[str, dict[str, Any]] = json.loads(line)
        return response

    def steady(self, start: int, until: int) -> bool:
        """Whether reads and writes got responses just before `until`, which must be a second or more after `start`."""
        found = self.between(start, until)
        return until - start > 1e9 and all(until - each["last_ns"] < _STEADY_S * 1e9 for each in found.values())

    def stop(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(30)
        finally:
            self._process.kill()
            with self._process:  # waits for the process, and closes the pipes
                pass


@contextmanager
def client(name: str, servers: Sequence[Server], timeout_s: float, go_program: Path | None) -> Iterator[Client]:
    urls = ",".join(server.url for server in servers)
    if name == "go":
        assert go_program is not None
        command = [str(go_program), urls, str(timeout_s)]
    else:
        command = [sys.executable, "-m", "tests.benchmark.failover_client", name, urls, str(timeout_s)]
    made = Client(name, command)
    try:
        yield made
    finally:
        made.stop()


def build_go(folder: Path) -> Path:
    """The Go program; its modules are downloaded from the Go module proxy the first time."""
    program = folder / "failover"
    subprocess.run([require_tool("go"), "build", "-o", program, "."], cwd=GO, check=True, timeout=600)
    return program


def settle(clients: Sequence[Client], settle_s: float) -> None:
    """Return once no client has had a long gap for `settle_s`: then all are connected to all members again."""
    began = time.monotonic()
    while time.monotonic() - began < _GIVE_UP_S:
        start = time.time_ns()
        time.sleep(settle_s)  # the period that is checked
        until = time.time_ns()
        if all(each["gap_s"] < _STEADY_S for one in clients for each in one.between(start, until).values()):
            return
    raise LoadError(f"the clients have not recovered after {_GIVE_UP_S:g} s: {summary(clients, 0, time.time_ns())}")


def summary(clients: Sequence[Client], start: int, until: int) -> str:
    return "; ".join(f"{each.name} {each.between(start, until)}" for each in clients)


# -- faults: how each is caused, and how it is repaired


def other_than_leader(servers: Sequence[Server], turn: int) -> Server:
    lead = leader(list(servers))
    return [server for server in servers if server is not lead][turn % 2]


def kill_leader(servers: Sequence[Server], turn: int) -> Callable[[], None]:
    return _killed(leader(list(servers)))


def kill_follower(servers: Sequence[Server], turn: int) -> Callable[[], None]:
    return _killed(other_than_leader(servers, turn))


def pause_follower(servers: Sequence[Server], turn: int) -> Callable[[], None]:
    """The member does not respond, but its connections stay open."""
    process = other_than_leader(servers, turn).process
    assert process is not None
    process.send_signal(SIGSTOP)
    return lambda: process.send_signal(SIGCONT)


def _killed(server: Server) -> Callable[[], None]:
    server.kill()

    def start() -> None:
        server.launch()
        server.wait_healthy()

    return start


FAULTS: dict[str, Callable[[Sequence[Server], int], Callable[[], None]]] = {
    "leader killed": kill_leader,
    "follower killed": kill_follower,
    "follower paused": pause_follower,
}


def inflict(
    fault: str, turn: int, servers: Sequence[Server], clients: Sequence[Client], settle_s: float
) -> dict[str, dict[str, dict[str, Any]]]:
    """{client: {"read": results, "write": results}} for one fault."""
    start = time.time_ns()
    undo = FAULTS[fault](servers, turn)
    try:
        began = time.monotonic()
        while not all(each.steady(start, time.time_ns()) for each in clients):
            if time.monotonic() - began > _GIVE_UP_S:
                raise LoadError(
                    f"{fault}: no responses within {_GIVE_UP_S:g} s: {summary(clients, start, time.time_ns())}"
                )
            time.sleep(0.05)  # the interval between two checks
        until = time.time_ns()
        found = {each.name: each.between(start, until) for each in clients}
    finally:
        undo()
    settle(clients, settle_s)
    return found


@contextmanager
def cluster(kind: str, folder: Path) -> Iterator[list[Server]]:
    servers = members(kind, COMMANDS[kind], folder, *(() if kind == "etcd" else ("--log-level", "error")))
    try:
        with ThreadPoolExecutor(len(servers)) as threads:
            list(threads.map(Server.start, servers))
        yield servers
    finally:
        for server in servers:
            server.kill()


def print_rows(kind: str, fault: str, found: list[dict[str, dict[str, dict[str, Any]]]], names: Sequence[str]) -> None:
    for name in names:
        for work in ("read", "write"):
            gaps = sorted(each[name][work]["gap_s"] for each in found)
            failures = statistics.mean(each[name][work]["failures"] for each in found)
            click.echo(
                f"{kind:9} {fault:16} {name:8} {work:6} {statistics.median(gaps):8.3f} s {gaps[0]:8.3f} {gaps[-1]:8.3f}"
                f" {failures:9.1f}"
            )


@click.command()
@click.option("--times", type=int, default=10, show_default=True, help="Repetitions of each fault.")
@click.option("--timeout", "timeout_s", type=float, default=1.0, show_default=True, help="Timeout of each client call.")
@click.option("--settle", "settle_s", type=float, default=5.0, show_default=True, help="Pause between faults.")
@click.option("--cluster", "kinds", multiple=True, type=click.Choice(list(COMMANDS)), help="Only these.")
@click.option("--client", "names", multiple=True, type=click.Choice(CLIENTS), help="Only these.")
@click.option("--fault", "faults", multiple=True, type=click.Choice(list(FAULTS)), help="Only these.")
@click.option("--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench"))
def main(
    times: int,
    timeout_s: float,
    settle_s: float,
    kinds: tuple[str, ...],
    names: tuple[str, ...],
    faults: tuple[str, ...],
    folder: Path,
) -> None:
    folder.mkdir(exist_ok=True, parents=True)
    own = Path(tempfile.mkdtemp(prefix="failover-", dir=folder.absolute()))
    names = names or CLIENTS
    try:
        go_program = build_go(own) if "go" in names else None
        click.echo(
            f"{'cluster':9} {'fault':16} {'client':8} {'gap in':6} {'median':>10} {'least':>8} {'most':>8}  failures"
        )
        for kind in kinds or COMMANDS:
            with cluster(kind, own / kind) as servers, ExitStack() as stack:
                clients = [stack.enter_context(client(name, servers, timeout_s, go_program)) for name in names]
                settle(clients, settle_s)
                for fault in faults or FAULTS:
                    found = [inflict(fault, turn, servers, clients, settle_s) for turn in range(times)]
                    print_rows(kind, fault, found, names)
    except LoadError as error:
        raise click.ClickException(str(error)) from error
    finally:
        shutil.rmtree(own, ignore_errors=True)


if __name__ == "__main__":
    main()
