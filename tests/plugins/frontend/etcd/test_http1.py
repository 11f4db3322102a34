"""HTTP/1.1 on the same port as gRPC."""

from __future__ import annotations

import json
import random

import h11
import pytest
import trio

from tests.plugins.frontend.etcd.peer import EchoMember
from tests.plugins.frontend.etcd.serving import host_port, run, serving
from trimaran_etcd.context import CallContext
from trimaran_etcd.deadlines import DeadlineWheel
from trimaran_etcd.gateway.queue import SliceQueue
from trimaran_etcd.gateway.site import Site
from trimaran_etcd.h2.shared_limits import SharedUsage
from trimaran_etcd.http1 import Http1Connection
from trimaran_etcd.http1_reader import RequestReader


def opened(member: EchoMember) -> Http1Connection:
    context = CallContext(
        member.log, member.max_request_bytes, DeadlineWheel(), lambda: 0.0, lambda: None, SliceQueue()
    )
    return Http1Connection(Site(member, context), SharedUsage(), lambda: None)


def receive(connection: Http1Connection, data: bytes) -> bytes:
    connection.receive(data, 0.0)
    while connection.more:
        connection.proceed(0.0)
    out = b"".join(connection.out)
    connection.out.clear()
    return out


def ask(data: bytes, member: EchoMember | None = None) -> tuple[list[tuple[int, bytes]], Http1Connection]:
    """Send one or more GETs; return the responses as (status, body), and the connection."""
    member = member or EchoMember()
    connection = opened(member)
    client = h11.Connection(h11.CLIENT)
    raw = receive(connection, data)
    responses: list[tuple[int, bytes]] = []
    while raw:
        client.send(h11.Request(method="GET", target="/", headers=[("host", "x")]))
        client.send(h11.EndOfMessage())
        client.receive_data(raw)
        body = b""
        while True:
            event = client.next_event()
            if isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                body += bytes(event.data)
            elif isinstance(event, h11.EndOfMessage):
                break
        responses.append((status, body))
        raw, _ = client.trailing_data
        client = h11.Connection(h11.CLIENT)
    return responses, connection


def get(target: str, method: str = "GET") -> bytes:
    return f"{method} {target} HTTP/1.1\r\nhost: x\r\n\r\n".encode()


def test_version_and_health_match_etcd() -> None:
    """etcd server/etcdserver/api/etcdhttp: version.go, health.go."""
    responses, connection = ask(get("/version") + get("/health?serializable=true"))
    assert [status for status, _ in responses] == [200, 200]
    assert json.loads(responses[0][1]) == {"etcdserver": "3.6.0", "etcdcluster": "3.6.0"}
    assert responses[1][1] == b'{"health":"true","reason":""}'
    assert not connection.finished


def test_unhealthy_is_503_with_the_reason() -> None:
    member = EchoMember()
    member.healthy = False
    responses, _ = ask(get("/health"), member)
    assert responses == [(503, b'{"health":"false","reason":"RAFT NO LEADER"}\n')]


@pytest.mark.parametrize(
    ("data", "status", "finished"),
    [
        (get("/v2/keys"), 404, False),
        (get("/version", "DELETE"), 405, False),
        (b"nonsense\r\n\r\n", 400, True),
        (b"GET /version HTTP/1.1\r\n\r\n", 400, True),
        (b"GET /" + b"x" * 40_000, 431, True),
        (b"GET /version HTTP/1.1\r\nhost: x\r\nx: " + b"y" * 60_000 + b"\r\n\r\n", 431, True),
        (b"GET /version HTTP/1.1\r\nhost: x\r\nhost: y\r\n\r\n", 400, True),
        (b"POST /health HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\ntransfer-encoding: chunked\r\n\r\n", 400, True),
        (b"POST /health HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n1\nx\r\n0\r\n\r\n", 400, True),
        (b"GET /version HTTP/1.1\nhost: x\n\n", 200, False),
        (b"GET /version HTTP/1.0\r\n\r\n", 200, True),
        (b"GET /version HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n", 200, True),
        (b"POST /health HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\nabc", 405, False),
    ],
)
def test_other_requests_get_the_expected_status(data: bytes, status: int, finished: bool) -> None:
    responses, connection = ask(data)
    assert [response[0] for response in responses] == [status]
    assert connection.finished == finished


def test_request_may_arrive_in_pieces() -> None:
    member = EchoMember()
    connection = opened(member)
    response = b"".join(receive(connection, bytes((octet,))) for octet in get("/version"))
    assert response.startswith(b"HTTP/1.1 200")


@pytest.mark.parametrize(
    "rest", [b"content-length: 2\r\n\r\n{}", b"transfer-encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n"]
)
def test_one_connection_may_send_any_number_of_small_requests_quickly(rest: bytes) -> None:
    request = b"POST /health HTTP/1.1\r\nhost: x\r\n" + rest
    connection = opened(EchoMember())
    statuses = {receive(connection, request)[:12] for _ in range(2000)}
    assert statuses == {b"HTTP/1.1 405"}


def random_request(chance: random.Random, target: str, body: bytes) -> bytes:
    offer = chance.choice(["", "connection: Upgrade\r\nupgrade: h2c\r\n"])
    head = f"POST {target} HTTP/1.1\r\nhost: x\r\n{offer}".encode()
    if chance.random() < 0.5:
        return head + b"content-length: %d\r\n\r\n" % len(body) + body
    size = chance.randint(1, 9)
    parts = [body[at : at + size] for at in range(0, len(body), size)]
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in parts)
    return head + b"transfer-encoding: chunked\r\n\r\n" + chunks + chance.choice([b"0\r\n\r\n", b"0\r\nx: y\r\n\r\n"])


@pytest.mark.parametrize("read_bytes_max", [1, 3, 50, 5_000])
def test_requests_keep_their_bodies_however_they_are_framed_and_split(read_bytes_max: int) -> None:
    chance = random.Random(read_bytes_max)
    words = [b"\r\n", b"\r\n\r\n", b"\n", b"0", b"text"]
    sent = [(f"/{number}", b"".join(chance.choices(words, k=chance.randrange(9)))) for number in range(200)]
    data = b"".join(random_request(chance, *each) for each in sent)
    reader, bodies, at = RequestReader(), {}, 0
    while at < len(data):
        reader.add(data[at : (at := at + chance.randint(1, read_bytes_max))])
        while True:
            if not reader.has_body:
                if (head := reader.take_head()) is None:
                    break
                bodies[head.target] = b""
            elif part := reader.take_body():
                bodies[next(reversed(bodies))] += part
            elif reader.has_body:
                break
    assert list(bodies.items()) == sent
    assert not reader.has_body
    assert not reader.waiting_bytes


def test_same_port_serves_both_http_versions() -> None:
    async def main() -> None:
        async with serving(EchoMember()) as frontend, await trio.open_tcp_stream(*host_port(frontend)) as stream:
            await stream.send_all(b"GET /health HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            response = b"".join([piece async for piece in stream])
        assert response.endswith(b'{"health":"true","reason":""}')

    run(main)


@pytest.mark.parametrize(
    "line", [b"INVALID CONNECTION PREFACE", b"PRI * HTTP/2.0", b"GET / HTTP/2.0", b"GET /", b"", b"GET  / HTTP/1.1"]
)
def test_unknown_protocol_is_closed_silently(line: bytes) -> None:
    """As etcd does: an HTTP/2 client would read a text response as a frame."""

    async def main() -> None:
        async with serving(EchoMember()) as frontend, await trio.open_tcp_stream(*host_port(frontend)) as stream:
            await stream.send_all(line + b"\r\n\r\n")
            assert not b"".join([piece async for piece in stream])

    run(main)
