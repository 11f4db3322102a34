"""Listening and dialing over TCP: addresses, ports in use, too many connections, and the log entries about them."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
import trio

from tests.plugins.transport.links import configured, refused, run, serving
from trimaran.hooks.transport import Link, TransportError
from trimaran_support import sockets
from trimaran_support.sockets import address_of, host_and_port
from trimaran_tcp.tcp import open_tcp


@pytest.mark.parametrize(
    ("url", "host", "port"),
    [
        ("tcp://10.0.0.1:2380", "10.0.0.1", 2380),
        ("http://Name.example.org:1", "name.example.org", 1),
        ("tcp://host", "host", 2380),
        ("tcp://[::1]:9", "::1", 9),
        ("nacl://key@host:7", "host", 7),
        ("tcp://host:7/", "host", 7),
    ],
)
def test_urls_give_host_and_port(url: str, host: str, port: int) -> None:
    assert host_and_port(url) == (host, port)


@pytest.mark.parametrize(
    "url", ["tcp://", "tcp://:2380", "host:2380", "tcp://host:port", "tcp://host:70000", "tcp://[::1"]
)
def test_invalid_urls_are_quoted_in_the_error(url: str) -> None:
    with pytest.raises(TransportError) as error:
        host_and_port(url)
    assert repr(url) in str(error.value)
    assert "expected scheme://host:port" in str(error.value)


def test_an_address_is_formatted_as_in_a_url() -> None:
    assert (address_of("10.0.0.1", 1), address_of("::1", 2)) == ("10.0.0.1:1", "[::1]:2")


def test_a_port_in_use_is_reported_with_the_flag_to_change(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        url = f"tcp://127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(TransportError, match=rf"{url}: Address already in use; .*--listen-peer-urls"):
            open_tcp(configured(tmp_path, ["tcp://127.0.0.1:0", url]).options)


def test_a_transport_listens_on_all_its_urls(tmp_path: Path) -> None:
    async def test() -> None:
        server = open_tcp(configured(tmp_path, ["tcp://127.0.0.1:0", "http://127.0.0.2:0"]).options)
        assert [url.rpartition(":")[0] for url in server.urls] == ["tcp://127.0.0.1", "tcp://127.0.0.2"]
        dialing = open_tcp(configured(tmp_path).options)
        async with serving(server) as links:
            for url in server.urls:
                link = await dialing.dial(url, url.encode())
                assert (await links.receive()).greeting == url.encode()
                await link.aclose()

    run(test)


def test_a_failed_dial_reports_the_system_error(tmp_path: Path) -> None:
    async def test() -> None:
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            url = f"tcp://127.0.0.1:{free.getsockname()[1]}"
            reported = await refused(open_tcp(configured(tmp_path).options), url)
            assert reported.startswith(f"{url} cannot be reached: ")
            assert reported.endswith("connection refused")

    run(test)


def test_the_oldest_pending_handshake_is_dropped_at_the_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "HALF_OPEN_MAX", 3)

    async def test() -> None:
        member = configured(tmp_path, ["tcp://127.0.0.1:0"], handshake_s=1000)
        server = open_tcp(member.options)
        async with serving(server):
            port = int(server.urls[0].rpartition(":")[2])
            crowd = [await trio.open_tcp_stream("127.0.0.1", port) for _ in range(5)]
            for pushed_out in crowd[:2]:
                assert await pushed_out.receive_some() == b""
            assert len(member.refusals) == 2
            assert all("was disconnected: 3 newer connections" in reason for reason in member.refusals)
            link = await open_tcp(configured(tmp_path).options).dial(server.urls[0], b"a member")
            await link.aclose()
            for stranger in crowd:
                await stranger.aclose()

    run(test)


def test_refusals_above_the_limit_are_counted_not_logged(tmp_path: Path) -> None:
    async def test() -> None:
        member = configured(tmp_path, ["tcp://127.0.0.1:0"])
        server = open_tcp(member.options)
        clock = trio.lowlevel.current_clock()
        assert isinstance(clock, trio.testing.MockClock)

        async def refuse(count: int) -> None:
            for _ in range(count):
                stream = await trio.open_tcp_stream("127.0.0.1", int(server.urls[0].rpartition(":")[2]))
                await stream.send_all(b"SSH-2.0-OpenSSH_9.2p1\r\n")
                assert await stream.receive_some() == b""
                await stream.aclose()

        async with serving(server):
            await refuse(50)
            assert len(member.refusals) == 20
            clock.jump(60)
            await refuse(1)
        assert len(member.refusals) == 21
        assert ("peers_refused", {"more": 30}) in member.log.lines

    trio.run(test, clock=trio.testing.MockClock())


def test_a_failed_accept_is_logged_and_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without free file descriptors, no new links are accepted for a while; existing links stay."""

    async def test() -> None:
        member = configured(tmp_path, ["tcp://127.0.0.1:0"])
        server = open_tcp(member.options)
        with trio.socket.socket() as any_socket:
            kind = type(any_socket)
        accept = kind.accept
        failures = [OSError(24, "Too many open files")] * 2

        async def failing(listener: trio.socket.SocketType) -> object:
            if failures:
                await trio.lowlevel.checkpoint()
                raise failures.pop()
            return await accept(listener)

        monkeypatch.setattr(kind, "accept", failing)
        monkeypatch.setattr(sockets, "_ACCEPT_PAUSE_S", 0.001)
        async with serving(server) as links:
            link = await open_tcp(configured(tmp_path).options).dial(server.urls[0], b"after it")
            accepted: Link = await links.receive()
            assert accepted.greeting == b"after it"
            await link.aclose()
        assert [event for event, _ in member.log.lines] == ["peer_accept_failed"] * 2

    run(test)
