"""`python -m tests.benchmark.tls PATH`: etcd and trimaran with and without mutual TLS, in one run.

PATH is etcd's benchmark tool (go_tool.py); h2load cannot present a client certificate.
"""

from __future__ import annotations

import shutil
import ssl
import statistics
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

import click
import trustme

from tests.benchmark.go_tool import GoWork, filling
from tests.benchmark.load import Shape
from tests.servers import Server, etcd, free_port, running, trimaran

WORKS = (
    GoWork("Put", Shape(10, 10), ("put", "--key-space-size", "10000", "--val-size", "256")),
    GoWork("Read", Shape(10, 10), ("range", "key")),
)


@contextmanager
def running_secured(server: Server, ca: str, own: str) -> Iterator[Server]:
    """etcd gets a separate port for its HTTP API: on a TLS port that serves both, it serves gRPC much more slowly."""
    context = ssl.create_default_context(cafile=ca)
    context.load_cert_chain(own)
    url = server.url.replace("http:", "https:")
    command = [url if word == server.url else word for word in server.command]
    command += ["--cert-file", own, "--key-file", own, "--trusted-ca-file", ca, "--client-cert-auth"]
    health_url = url
    if server.kind == "etcd":
        health_url = f"https://127.0.0.1:{free_port()}"
        command += ["--listen-client-http-urls", health_url]
    with running(replace(server, command=command, url=health_url, tls=context)):
        yield replace(server, url=url)


@click.command()
@click.argument("tool", type=click.Path(exists=True, path_type=Path))
@click.option("--rounds", type=int, default=7, show_default=True)
@click.option("--seconds", type=float, default=1.0, show_default=True, help="Length of a load.")
@click.option("--dir", "folder", type=click.Path(path_type=Path), default=Path(".bench-tls"))
def main(tool: Path, rounds: int, seconds: float, folder: Path) -> None:
    folder = folder.absolute()
    folder.mkdir(parents=True)
    ca, own, authority = str(folder / "ca.pem"), str(folder / "own.pem"), trustme.CA()
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, folder)
        authority.cert_pem.write_to_path(ca)
        authority.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
        servers = {}
        for make in (etcd, trimaran):
            kind = make.__name__
            servers[kind, False] = stack.enter_context(running(make(folder / kind)))
            servers[kind, True] = stack.enter_context(running_secured(make(folder / f"{kind}-tls"), ca, own))
        for work in WORKS:
            with_tls = replace(work, words=(*work.words, "--cacert", ca, "--cert", own, "--key", own))
            loads = {key: filling(tool, with_tls if key[1] else work, each, seconds) for key, each in servers.items()}
            rates = [{key: load().rate for key, load in loads.items()} for _ in range(rounds)]
            for label, first, second in (
                ("etcd, TLS / plain", ("etcd", True), ("etcd", False)),
                ("trimaran, TLS / plain", ("trimaran", True), ("trimaran", False)),
                ("TLS, trimaran / etcd", ("trimaran", True), ("etcd", True)),
            ):
                ratios = sorted(each[first] / each[second] for each in rates)
                rate = statistics.median(each[first] for each in rates)
                click.echo(
                    f"{work.name} {work.shape}  {label:22} {rate:8,.0f}/s  "
                    f"{statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
                )


if __name__ == "__main__":
    main()
