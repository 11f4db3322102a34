"""Limits, disconnects and draining of a frontend made by `tcp_frontend`."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio

import trimaran
from tests.plugins.tasks.running import Log, under_trio, until
from trimaran.hooks.frontend import FrontendError, FrontendOptions
from trimaran_support import tcp_frontend
from trimaran_support.sockets import host_and_port


async def handle(served, connection):
    while line := await connection.read_line():
        if line == b"exit":
            raise SystemExit
        if line != b"watch":
            await connection.send(await connection.read(int(line)))
            continue
        async with served.client(connection.peer) as client, client.watch("k") as events:
            await connection.send((await anext(events)).kv.value)


PLUGIN = tcp_frontend.tcp_frontend("test", "", handle)


def serving(**settings):
    return trimaran.open_node(storage="memory", frontend=PLUGIN, listen_client_urls="http://127.0.0.1:0", **settings)


@asynccontextmanager
async def sending(node, data):
    async with await trio.open_tcp_stream(*host_and_port(node.client_urls[0])) as stream:
        with suppress(trio.BrokenResourceError):
            await stream.send_all(data)
        yield stream


async def is_closed(stream):
    try:
        return not await stream.receive_some()
    except trio.BrokenResourceError:
        return True


@pytest.mark.parametrize(
    "data", [b"bug\n", b"exit\n", b"-1\n", b"9999999\n", bytes(3_000_000)], ids=lambda data: str(data[:4])
)
@under_trio
async def test_bad_request_closes_only_its_connection(data, monkeypatch):
    monkeypatch.setattr(tcp_frontend, "CLIENT_TIMEOUT_S", 600)
    log = Log()
    async with serving(log=log) as node:
        async with sending(node, data) as stream:
            assert await is_closed(stream)
        async with sending(node, b"1\r\nx") as stream:
            assert await stream.receive_some() == b"x"
    assert bool(log.of("connection_failed")) == (data in (b"bug\n", b"exit\n"))


@under_trio
async def test_connections_and_incomplete_requests_are_limited(monkeypatch):
    monkeypatch.setattr(tcp_frontend, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(tcp_frontend, "CLIENT_TIMEOUT_S", 0.01)
    async with serving() as node, sending(node, b"") as first, sending(node, b"") as second:
        assert await is_closed(second)
        await first.send_all(b"5\n")
        assert await is_closed(first)


@under_trio
async def test_disconnect_cancels_a_waiting_handler(monkeypatch):
    monkeypatch.setattr(tcp_frontend, "GRACE_S", 0)
    async with serving() as node:
        async with sending(node, b"watch\n"):
            await until(lambda: node.node.member.activity.streams)
        await until(lambda: not node.node.member.activity.streams)


@under_trio
async def test_drain_closes_idle_connections_and_lets_requests_finish(monkeypatch):
    monkeypatch.setattr(tcp_frontend, "GRACE_S", 600)
    async with serving() as node, sending(node, b"") as idle, sending(node, b"watch\n") as busy:
        await until(lambda: node.node.member.activity.streams)
        with pytest.raises(FrontendError, match="in use"):
            PLUGIN.check(FrontendOptions(node.client_urls))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.node.frontends[0].drain)
            assert await is_closed(idle)
            await node.put("k", b"v")
            assert await busy.receive_some() == b"v"
        PLUGIN.check(FrontendOptions(node.client_urls))
