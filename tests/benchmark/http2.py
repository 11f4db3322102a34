"""Compare trimaran's HTTP/2 layer with the h2 library and grpcio: `python -m tests.benchmark.http2`.

Each server runs in its own process and echoes a unary gRPC call the size of a Put; h2load sends the requests. Our layer
and h2 run on the same selector loop. grpcio has its own, and is measured with both its threaded and its asyncio server.
No server parses protobuf. The servers alternate within each round, and ratios are computed per round.
"""

from __future__ import annotations

import asyncio
import selectors
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from importlib.metadata import version
from pathlib import Path

import click
import grpc
import h2.config
import h2.connection
import h2.events

from tests import build
from tests.benchmark import load
from tests.benchmark.load import PUT, LoadError, Shape
from tests.servers import child_environment
from trimaran_etcd.grpc import OK_BLOCK, RESPONSE_BLOCK
from trimaran_etcd.h2.connection import Connection, Limits
from trimaran_etcd.h2.headers import malformed
from trimaran_etcd.h2.stream import Stream
from trimaran_h2.frames import headers_frames

SHAPES = (Shape(1, 1), Shape(10, 10))
_HEADERS = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_TRAILERS = ((b"grpc-status", b"0"),)

#: One connection without I/O: takes received bytes and returns the bytes to send.
Echo = Callable[[bytes], bytes]


class _EchoStream(Stream):
    body = b""

    def on_data(self, payload: bytes, end: bool) -> None:
        self.body += payload
        if end:
            self.connection.write(headers_frames(self.id, RESPONSE_BLOCK, end_stream=False))
            self.queue(self.body)
            self.end(headers_frames(self.id, OK_BLOCK, end_stream=True))


def _trimaran_echo() -> Echo:
    def accept(connection: Connection[str], stream_id: int, _head: object, remote_closed: bool) -> None:
        connection.streams[stream_id] = _EchoStream(connection, stream_id, remote_closed)

    connection = Connection(Limits(), malformed, accept, lambda: None, time.monotonic())

    def echo(data: bytes) -> bytes:
        connection.receive(data, time.monotonic())
        output = b"".join(connection.out)
        connection.out.clear()
        connection.out_bytes = 0
        return output

    return echo


def _h2_echo() -> Echo:
    # Like our layer, it validates the headers that it receives but not those that it sends.
    config = h2.config.H2Configuration(
        client_side=False, validate_outbound_headers=False, normalize_outbound_headers=False
    )
    connection = h2.connection.H2Connection(config)
    connection.initiate_connection()
    bodies: dict[int, bytes] = {}

    def echo(data: bytes) -> bytes:
        for event in connection.receive_data(data):
            if isinstance(event, h2.events.DataReceived):
                bodies[event.stream_id] = bodies.get(event.stream_id, b"") + event.data
                connection.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.StreamEnded):
                connection.send_headers(event.stream_id, _HEADERS)
                connection.send_data(event.stream_id, bodies.pop(event.stream_id))
                connection.send_headers(event.stream_id, _TRAILERS, end_stream=True)
        return connection.data_to_send()

    return echo


def _serve_sockets(new_echo: Callable[[], Echo]) -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    selector = selectors.DefaultSelector()
    selector.register(listener, selectors.EVENT_READ)
    click.echo(listener.getsockname()[1])
    while True:
        for key, _ in selector.select():
            if key.fileobj is listener:
                client, _ = listener.accept()
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                selector.register(client, selectors.EVENT_READ, new_echo())
            elif not _relay(key.fileobj, key.data):
                selector.unregister(key.fileobj)
                key.fileobj.close()


def _relay(client: socket.socket, echo: Echo) -> bool:
    """False once the client has disconnected."""
    with suppress(ConnectionError):
        if data := client.recv(65_536):
            client.sendall(echo(data))
            return True
    return False


def _grpc_handlers(echo: Callable[..., object]) -> list[grpc.GenericRpcHandler]:
    service, method = PUT.path[1:].split("/")
    return [grpc.method_handlers_generic_handler(service, {method: grpc.unary_unary_rpc_method_handler(echo)})]


def _serve_grpcio() -> None:
    # The handler never blocks, so more threads would only compete for the GIL.
    server = grpc.server(ThreadPoolExecutor(1), _grpc_handlers(lambda request, _context: request))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    click.echo(port)
    server.wait_for_termination()


async def _serve_grpcio_aio() -> None:
    async def echo(request: bytes, _context: object) -> bytes:
        return request

    server = grpc.aio.server(handlers=_grpc_handlers(echo))
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    click.echo(port)
    await server.wait_for_termination()


#: Each prints its port, then serves until it is killed.
SERVERS: dict[str, Callable[[], None]] = {
    "trimaran": lambda: _serve_sockets(_trimaran_echo),
    "h2": lambda: _serve_sockets(_h2_echo),
    "grpcio": _serve_grpcio,
    "grpc.aio": lambda: asyncio.run(_serve_grpcio_aio()),
}


@contextmanager
def _running(name: str) -> Iterator[str]:
    """Start a server and yield its URL. h2load ignores gRPC errors, so a real client checks the echo first."""
    command = [sys.executable, "-m", "tests.benchmark.http2", "--serve", name]
    root = Path(__file__).parents[2]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=root, env=child_environment()) as process:
        try:
            port = process.stdout.readline().strip()
            if not port:
                raise LoadError(f"the {name} server did not start")
            request = PUT.request.SerializeToString()
            with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
                if channel.unary_unary(PUT.path)(request, timeout=30) != request:
                    raise LoadError(f"the {name} server did not echo the request")
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def measure(requests: int, rounds: int) -> dict[Shape, dict[str, list[float]]]:
    """Requests per second for each shape, server and round."""
    rates: dict[Shape, dict[str, list[float]]] = {shape: {name: [] for name in SERVERS} for shape in SHAPES}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        urls = {name: stack.enter_context(_running(name)) for name in SERVERS}
        for shape in SHAPES:
            for _ in range(rounds):
                for name, url in urls.items():
                    rates[shape][name].append(load.run(url, PUT, shape, requests, folder)[1].rate)
    return rates


@click.command()
@click.option("--requests", default=2_000, show_default=True, help="Requests per server, shape and round.")
@click.option("--rounds", default=5, show_default=True)
@click.option("--serve", type=click.Choice(list(SERVERS)), hidden=True)
def main(requests: int, rounds: int, serve: str | None) -> None:
    """Print each server's median rate, and how many times as fast trimaran's layer is. Needs h2load."""
    if serve:
        SERVERS[serve]()
        return
    kind = "compiled" if build.is_compiled() else "pure Python"
    click.echo(f"trimaran ({kind}), h2 {version('h2')}, grpcio {version('grpcio')}")
    for shape, rates in measure(requests, rounds).items():
        for name, own in rates.items():
            ratios = [ours / theirs for ours, theirs in zip(rates["trimaran"], own, strict=True)]
            ratio = f"{statistics.median(ratios):5.1f}  ({min(ratios):.1f} to {max(ratios):.1f})"
            click.echo(f"{shape!s:6} {name:9} {statistics.median(own):8,.0f}/s  {'' if name == 'trimaran' else ratio}")


if __name__ == "__main__":
    main()
