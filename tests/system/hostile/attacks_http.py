"""Attacks by JSON over HTTP/1.1; they are added to the table in attacks.py."""

from __future__ import annotations

from collections.abc import Iterator

from tests.servers import Server
from tests.system.hostile.attacks import attack
from tests.system.hostile.raw import many

#: Just below the limit for one request: see VALUES_MAX.
VALUES = 49_000
CLOSE = b"GET /version HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"


def post(path: str, body: bytes, length: int = -1) -> bytes:
    head = f"POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(body) if length < 0 else length}\r\n\r\n"
    return head.encode() + body


def chunked(path: str) -> bytes:
    return f"POST {path} HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n".encode()


@attack("JSON: bodies of nothing but brackets, and of names")
def bombs(server: Server) -> Iterator[None]:
    """20 connections x 10 requests, each with the most values that are allowed."""
    lists = b'{"x":[' + b"[]," * (VALUES // 2) + b"[]]}"
    names = b"{" + b",".join(b'"%d":{}' % at for at in range(VALUES // 2)) + b"}"
    with many(server.port, 20, b"") as clients:
        for client in clients:
            client.stuff((post("/v3/kv/txn", lists) + post("/v3/kv/range", names)) * 5 + CLOSE)
        yield


@attack("JSON: objects in one another, and more values than are taken")
def nested(server: Server) -> Iterator[None]:
    bodies = [
        b"[" * 90_000,
        b'{"a":' * 90_000,
        b"[" + b"1," * 1_000_000 + b"1]",
        b'{"limit":' + b"9" * 1_000_000 + b"}",
    ]
    with many(server.port, 4, b"") as clients:
        for client, body in zip(clients, bodies, strict=True):
            client.send(post("/v3/kv/txn", body) + CLOSE)
        yield
        for client in clients:
            client.until_closed()


@attack("JSON: large bodies that never end")
def endless_bodies(server: Server) -> Iterator[None]:
    """100 connections x 2.7 MB; the server drops them when other clients need the memory."""
    with many(server.port, 100, b"") as clients:
        for client in clients:
            client.stuff(post("/v3/kv/put", b'{"value":"' + b"A" * 2_700_000, 2_800_000))
        yield


@attack("JSON: chunks of one byte")
def chunks(server: Server) -> Iterator[None]:
    with many(server.port, 20, b"") as clients:
        for client in clients:
            client.send(chunked("/v3/watch") + b"1\r\n \r\n" * 20_000)
        yield


@attack("JSON: objects of nothing, on one stream each")
def objects(server: Server) -> Iterator[None]:
    """20 connections x 500,000 empty requests."""
    with many(server.port, 20, b"") as clients:
        for client in clients:
            client.stuff(chunked("/v3/watch") + (b"4000\r\n" + b"{}" * 8192 + b"\r\n") * 60)
        yield


@attack("JSON: long answers that nobody reads")
def unread(server: Server) -> Iterator[None]:
    """100 connections x 20 responses of 2.8 MB."""
    everything = post("/v3/kv/range", b'{"key":"bGFyZ2Uv","range_end":"bGFyZ2Uw"}')
    with many(server.port, 100, b"") as clients:
        for client in clients:
            client.stuff(everything * 20)
        yield


@attack("HTTP/1.1: ten thousand concurrent requests on one connection")
def pipelines(server: Server) -> Iterator[None]:
    with many(server.port, 5, b"") as clients:
        for client in clients:
            client.stuff(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n" * 10_000 + CLOSE)
        yield
