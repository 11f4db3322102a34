"""`python -m tests.benchmark.production TOOL`: three members of etcd and of trimaran, with and without mutual TLS.

TOOL is etcd's benchmark tool (go_tool.py); h2load cannot present a client certificate. TLS covers the links between the
members too. The load goes to the leader, and each workload gets new clusters. A failed request fails the run.
"""

from __future__ import annotations

import os
import shutil
import ssl
import statistics
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import click
import grpc
import trustme

from tests.benchmark import cluster
from tests.benchmark.go_tool import GoWork, run_tool
from tests.benchmark.load import LoadError, Result, Shape
from tests.benchmark.rows import HEAD, in_turns
from tests.servers import Server, etcd, free_port, require_tool, trimaran

_PUT = ("put", "--key-space-size", "10000", "--val-size")
_WATCH = GoWork("watch events", Shape(1, 1), ("watch",), "--put-total", 1000)


@dataclass(frozen=True)
class Case:
    """`requests` is the size of one load, which takes etcd a few seconds."""

    work: GoWork
    requests: int
    tls: bool = True
    alone: bool = False

    @property
    def name(self) -> str:
        return f"{'TLS' if self.tls else 'plain'}, {self.work.name}{', one member' if self.alone else ''}"


CASES = (
    Case(GoWork("Put", Shape(1, 1), (*_PUT, "256")), 1_500),
    Case(GoWork("Put", Shape(100, 10), (*_PUT, "256")), 30_000),
    Case(GoWork("Put of 8 KB", Shape(10, 10), (*_PUT, "8192")), 4_000),
    Case(GoWork("Put", Shape(500, 1), (*_PUT, "256")), 30_000),
    Case(GoWork("Range", Shape(100, 10), ("range", "key")), 50_000),
    Case(GoWork("lease renewal", Shape(10, 10), ("lease-keepalive",)), 20_000),
    Case(GoWork("Put", Shape(1, 1), (*_PUT, "256")), 1_500, tls=False),
    Case(GoWork("Range", Shape(1, 1), ("range", "key")), 3_000, tls=False),
    Case(GoWork("Put", Shape(10, 10), (*_PUT, "256")), 15_000, tls=False),
    Case(_WATCH, 200, tls=False),
    Case(_WATCH, 200, tls=False, alone=True),
)


class Certificates:
    """One certificate, for the members and their clients."""

    def __init__(self, folder: Path) -> None:
        self.ca, self.own, authority = folder / "ca.pem", folder / "own.pem", trustme.CA()
        authority.cert_pem.write_to_path(self.ca)
        authority.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(self.own)
        self.tool_flags = (f"--cacert={self.ca}", f"--cert={self.own}", f"--key={self.own}")
        self.credentials = grpc.ssl_channel_credentials(self.ca.read_bytes(), *[self.own.read_bytes()] * 2)

    def secure(self, server: Server) -> Server:
        """etcd gets a separate port for its HTTP API: on a TLS port that serves both, it serves gRPC much more slowly."""
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(self.own)
        command = [word.replace("http:", "https:") for word in server.command]
        for side in ("--", "--peer-"):
            command += [f"{side}cert-file={self.own}", f"{side}key-file={self.own}", f"{side}trusted-ca-file={self.ca}"]
            command += [f"{side}client-cert-auth"]
        http_port = free_port() if server.kind == "etcd" else None
        if http_port:
            command += ["--listen-client-http-urls", f"https://127.0.0.1:{http_port}"]
        url = server.url.replace("http:", "https:")
        return replace(server, command=command, url=url, tls=context, http_port=http_port)


@dataclass
class Load:
    """Runs a case on a cluster, and records the CPU time of all its members for each request."""

    tool: Path
    work: GoWork
    requests: int
    leader: Server
    members: list[Server]
    cpu_us: list[float]

    def __call__(self) -> Result:
        before = sum(map(_cpu_s, self.members))
        result = run_tool(self.tool, self.work, self.leader, self.requests)
        self.cpu_us.append((sum(map(_cpu_s, self.members)) - before) * 1e6 / self.requests / self.work.each)
        return result


def _cpu_s(server: Server) -> float:
    """utime and stime of proc_pid_stat(5)."""
    fields = Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextmanager
def prepared(case: Case, tool: Path, folder: Path, etcd_program: str = "", site: Path | None = None) -> Iterator[Load]:
    """Start a cluster of this etcd, or else of trimaran, and warm it up."""
    folder.mkdir(parents=True)
    if case.alone:
        members = [etcd(folder, program=etcd_program) if etcd_program else trimaran(folder)]
    else:
        members = cluster.trio("etcd" if etcd_program else cluster.OURS, etcd_program, folder)
    if site:
        members = [
            replace(member, kind=str(site), environment={"PYTHONPATH": str(site.absolute())}) for member in members
        ]
    work, credentials = case.work, None
    if case.tls:
        certificates = Certificates(folder)
        members = [certificates.secure(member) for member in members]
        work, credentials = replace(work, words=(*work.words, *certificates.tool_flags)), certificates.credentials
    try:
        with cluster.started(members, credentials) as (leader, _):
            run_tool(tool, work, leader, case.requests // 5)
            yield Load(tool, work, case.requests, leader, members, [])
    finally:
        shutil.rmtree(folder)


@click.command()
@click.argument("tool", type=click.Path(exists=True, path_type=Path))
@click.option("--etcd", "program", help="The etcd to compare with.", show_default="the one on the PATH")
@click.option("--before", type=click.Path(exists=True, path_type=Path), help="Also compare with this installed build.")
@click.option("--only", multiple=True, help="Run only the workloads whose name and shape contain this text.")
@click.option("--rounds", type=int, default=5, show_default=True)
@click.option("--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench"), help="On the disk to test.")
def main(tool: Path, program: str, before: Path | None, only: tuple[str, ...], rounds: int, folder: Path) -> None:
    """Compare ratios within one run on one machine."""
    sides = {"etcd": (program or require_tool("etcd"), None), cluster.OURS: ("", None)}
    if before:
        sides["before"] = ("", before)
    click.echo(f"{HEAD}  CPU in µs")
    try:
        for case in CASES:
            if only and not any(text in f"{case.name} {case.work.shape}" for text in only):
                continue
            with ExitStack() as stack:
                loads = {
                    name: stack.enter_context(prepared(case, tool, folder.absolute() / f"production-{name}", *side))
                    for name, side in sides.items()
                }
                ours = loads.pop(cluster.OURS)
                for row in in_turns(case.name, str(case.work.shape), loads, ours, rounds):
                    cpu = " / ".join(f"{statistics.median(load.cpu_us):.1f}" for load in (loads[row.against], ours))
                    click.echo(f"{row.line():{len(HEAD)}}  {cpu}")
    except LoadError as error:
        raise click.ClickException(str(error)) from error


if __name__ == "__main__":
    main()
