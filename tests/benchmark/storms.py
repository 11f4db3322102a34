"""`python -m tests.benchmark.storms`: what quiet clients notice while others overload a cluster.

Three members use mutual TLS, also among themselves. 30 bystanders each hold a lease of 5 s, and together make 100 small
requests per second. Every storm gets new members. go_storms sends the load, with etcd's Go client.
"""

from __future__ import annotations

import json
import resource
import shutil
import ssl
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import click
import trustme

from tests.benchmark import cluster
from tests.benchmark.load import LoadError
from tests.servers import Server, free_port, go_program

SOURCE = Path(__file__).parent / "go_storms"
#: By their names in go_storms, at scale 1.
STORMS = {
    "reconnect": "1,500 clients reconnect at once",
    "large": "120 clients write values of 1 MiB",
    "delete": "one delete of 400,000 keys",
    "comparisons": "30 writers compare 100,000 keys",
    "writers": "12,000 concurrent small writers",
    "watchers": "9,000 watchers on a busy prefix",
    "expiry": "20,000 leases expire together",
    "distance": "50,000 leases of 10 s, 30 ms apart",
}
HEAD = f"{'':36}{'':9}{'p99 ms':>8}{'failed':>8}{'leases lost':>13}{'elections':>11}   the storm itself"


def _secure(servers: Sequence[Server], ca: str, own: str) -> None:
    """etcd gets a separate port for its HTTP API, as in tls.py. A server's `url` is then the one for health checks."""
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(own)
    for server in servers:
        server.command = [word.replace("http://", "https://") for word in server.command]
        server.url, server.tls = server.url.replace("http://", "https://"), context
        for prefix in ("--", "--peer-"):
            server.command += [f"{prefix}cert-file", own, f"{prefix}key-file", own, f"{prefix}trusted-ca-file", ca]
            server.command += [f"{prefix}client-cert-auth"]
        server.command += ["--quota-backend-bytes", str(8 * 1024**3)]
        if server.kind == "etcd":
            server.url = f"https://127.0.0.1:{free_port()}"
            server.command += ["--listen-client-http-urls", server.url]


def _behind_relays(servers: Sequence[Server]) -> str:
    """Move the peer ports. Returns the pairs of ports that the relays must connect."""
    pairs = []
    for server in servers:
        at, inner = server.command.index("--listen-peer-urls") + 1, free_port()
        pairs.append(f"{urlsplit(server.command[at]).port}:{inner}")
        server.command[at] = f"https://127.0.0.1:{inner}"
    return ",".join(pairs)


@contextmanager
def _ready(*command: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            if process.stdout.readline() != "ready\n":
                raise LoadError(f"{' '.join(command)} failed while it was preparing")
            yield process
        finally:
            process.kill()


def _result(process: subprocess.Popen[str]) -> dict[str, float]:
    output, _ = process.communicate(timeout=900)
    if process.returncode:
        raise LoadError(f"{' '.join(process.args)} failed")
    return json.loads(output)


def measure(load: Path, storm: str, program: str, folder: Path, scale: float, seconds: float) -> dict[str, float]:
    """One storm against this etcd, or against trimaran if `program` is empty."""
    folder.mkdir(parents=True)
    ca, own, authority = str(folder / "ca.pem"), str(folder / "own.pem"), trustme.CA()
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
    servers = cluster.trio("etcd" if program else cluster.OURS, program, folder)
    urls = ",".join(server.url.replace("http://", "https://") for server in servers)
    _secure(servers, ca, own)
    client = (str(load), "-endpoints", urls, "-ca", ca, "-cert", own)
    with ExitStack() as stack:
        if storm == "distance":
            stack.enter_context(_ready(str(load), "-relay", _behind_relays(servers)))
        for server in servers:
            stack.callback(server.kill)
        with ThreadPoolExecutor(len(servers)) as threads:
            list(threads.map(Server.start, servers))
        storming = stack.enter_context(_ready(*client, "-storm", storm, f"-scale={scale}", f"-seconds={seconds}"))
        bystanders = stack.enter_context(_ready(*client))
        found = _result(storming) | _result(bystanders)
    shutil.rmtree(folder)
    return found


def line(storm: str, label: str, found: dict[str, float]) -> str:
    noticed = f"{found['p99_ms']:8.0f}{found['failed']:8}{found['leases_lost']:13}{found['elections']:11}"
    own = f"{found['succeeded']:,} done and {found['storm_failed']:,} failed in {found['seconds']:.1f} s"
    return f"{STORMS[storm]:36}{label:9}{noticed}   {own}"


@click.command()
@click.argument("storms", nargs=-1, type=click.Choice(list(STORMS)))
@click.option("--etcd", "program", default="", help="Path of an etcd binary to compare with.")
@click.option("--scale", type=float, default=1.0, show_default=True, help="Multiplies the size of each storm.")
@click.option("--seconds", type=float, default=10.0, show_default=True, help="Length of a storm without an end.")
@click.option("--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench-storms"))
def main(storms: Sequence[str], program: str, scale: float, seconds: float, folder: Path) -> None:
    """Run STORMS, or all of them."""
    folder = folder.absolute()
    folder.mkdir(parents=True)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    load = go_program(SOURCE, folder / "storms")
    click.echo(HEAD)
    for storm in storms or STORMS:
        for label, path in [*([("etcd", program)] if program else []), (cluster.OURS, "")]:
            click.echo(line(storm, label, measure(load, storm, path, folder / "servers", scale, seconds)))
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
