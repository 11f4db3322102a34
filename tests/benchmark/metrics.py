"""The cost of metrics and traces: the same member with and without them, alternately, in one run.

    python -m tests.benchmark.metrics [--rounds 5] [--requests 10000] [--before COMMIT]

Each column is a separate server. In every round each server gets the same load, one after the other, so that other
work on the machine affects all of them. A result is the median over the rounds of the ratio to the first column: of the
rate, and of the server's processor time per request, which other work disturbs less. `--before` adds this project at
that commit as the first column: counters cannot be turned off, so only an earlier version shows their cost.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import threading
import urllib.request
from collections.abc import Iterator
from concurrent import futures
from dataclasses import dataclass
from pathlib import Path

import grpc

from tests.benchmark.load import PUT, RANGE, Shape, Work, run
from tests.build import import_dirs
from tests.servers import REPOSITORY, Server, require_tool, running, trimaran

LOADS = ((PUT, Shape(1, 1)), (PUT, Shape(10, 10)), (RANGE, Shape(1, 1)), (RANGE, Shape(10, 10)))
#: Divides the requests of a load with one stream: they run one by one, which takes ten times as long.
ALONE = 10
SCRAPE_S = 1.0
TRACED = ("--enable-distributed-tracing", "--distributed-tracing-address")


@dataclass(frozen=True)
class Column:
    name: str
    server: Server
    scraped: bool = False


@dataclass(frozen=True)
class Measurement:
    rate: float
    cpu_us: float


def processor_s(server: Server) -> float:
    """The processor time of the server's threads so far; Linux counts it in nanoseconds."""
    assert server.process is not None
    threads = Path(f"/proc/{server.process.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


@contextlib.contextmanager
def collector() -> Iterator[int]:
    """The port of a server that accepts spans and drops them."""
    server = grpc.server(futures.ThreadPoolExecutor(1))
    take = grpc.unary_unary_rpc_method_handler(lambda _request, _context: b"")
    service = "opentelemetry.proto.collector.trace.v1.TraceService"
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, {"Export": take}),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield port
    finally:
        server.stop(None).wait()


@contextlib.contextmanager
def scraping(server: Server) -> Iterator[None]:
    """Read /metrics every second, more often than Prometheus usually does."""
    over = threading.Event()

    def scrape() -> None:
        while not over.is_set():
            with urllib.request.urlopen(f"{server.url}/metrics", timeout=60) as response:
                response.read()
            over.wait(SCRAPE_S)

    thread = threading.Thread(target=scrape)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


@contextlib.contextmanager
def checkout(commit: str, folder: Path) -> Iterator[Path]:
    """This project at an earlier commit."""
    git = ["git", "-C", str(REPOSITORY), "worktree"]
    subprocess.run([*git, "add", "--quiet", "--detach", folder, commit], check=True)
    try:
        yield folder
    finally:
        subprocess.run([*git, "remove", "--force", folder], check=True)


def columns(folder: Path, port: int, before: Path | None) -> Iterator[Column]:
    if before is not None:
        server = trimaran(folder / "before")
        paths = [str(before / part) for part in import_dirs(before)]
        # With `-m`, only PYTHONPATH could put that checkout first, but `Server` puts its own paths before it.
        code = f"import sys; sys.path[:0] = {paths!r}; import runpy; runpy.run_module('trimaran', run_name='__main__')"
        server.command[1:3] = ["-c", code]
        yield Column("before", server)
    yield Column("basic", trimaran(folder / "basic"))
    yield Column("extensive", trimaran(folder / "extensive", "--metrics", "extensive"))
    yield Column("scraped", trimaran(folder / "scraped", "--metrics", "extensive"), scraped=True)
    for percent in (0, 1, 100):
        rate = ("--distributed-tracing-sampling-rate", str(percent * 10_000))
        yield Column(f"traced {percent} %", trimaran(folder / f"traced{percent}", *TRACED, f"127.0.0.1:{port}", *rate))


def measure(column: Column, work: Work, shape: Shape, requests: int, folder: Path) -> Measurement:
    with scraping(column.server) if column.scraped else contextlib.nullcontext():
        began = processor_s(column.server)
        sent, result = run(column.server.url, work, shape, requests, folder)
        return Measurement(result.rate, (processor_s(column.server) - began) / sent * 1e6)


def table(found: dict[str, dict[str, list[Measurement]]], names: list[str]) -> Iterator[str]:
    yield "| | " + " | ".join(names) + " |"
    yield "|---" * (len(names) + 1) + "|"
    for load, results in found.items():
        first = results[names[0]]
        for what in ("rate", "cpu_us"):
            cells = [f"{statistics.median(getattr(each, what) for each in first):,.0f}"]
            for name in names[1:]:
                pairs = zip(results[name], first, strict=True)
                cells.append(f"{statistics.median(getattr(own, what) / getattr(of, what) for own, of in pairs):.2f}")
            shown = "requests/s" if what == "rate" else "processor, us a request"
            yield f"| {load}, {shown} | " + " | ".join(cells) + " |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmark.metrics")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--requests", type=int, default=10_000)
    parser.add_argument("--before", default="", help="a commit")
    options = parser.parse_args()
    require_tool("h2load")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        before = stack.enter_context(checkout(options.before, folder / "checkout")) if options.before else None
        port = stack.enter_context(collector())
        every = list(columns(folder, port, before))
        for column in every:
            stack.enter_context(running(column.server))
        found: dict[str, dict[str, list[Measurement]]] = {}
        for at in range(options.rounds + 1):  # the first round warms up
            for work, shape in LOADS:
                requests = options.requests // (ALONE if shape == Shape(1, 1) else 1)
                for column in every:
                    figure = measure(column, work, shape, requests, folder)
                    if at:
                        found.setdefault(f"{work.name}, {shape}", {}).setdefault(column.name, []).append(figure)
            sys.stderr.write(f"round {at} of {options.rounds}\n")
        for line in table(found, [column.name for column in every]):
            sys.stdout.write(line + "\n")


if __name__ == "__main__":
    main()
