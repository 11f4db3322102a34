"""A server without free file descriptors, and clients without TLS on a TLS port."""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from tests.servers import Server, running, trimaran
from tests.system.hostile.attacks import RANGE
from tests.system.hostile.raw import Raw, many, raw, request
from tests.system.hostile.witness import memory_mib, witness
from trimaran.api.messages import RangeRequest
from trimaran_h2 import frames as f

#: The member's limit of open files; about half of them are left for clients.
FILES = 128
ASKED = request(1, RANGE, RangeRequest(key=b"k").SerializeToString())


def with_few_files(server: Server) -> Server:
    server.command = ["/bin/sh", "-c", f'ulimit -n {FILES} && exec "$@"', "sh", *server.command]
    return server


def test_a_member_out_of_file_descriptors_keeps_its_reserve_and_recovers(tmp_path: Path) -> None:
    """The storage is on disk: its log must open new files, or the member stops."""
    with running(with_few_files(trimaran(tmp_path / "member"))) as server, witness(server) as normal:
        with contextlib.ExitStack() as stack:
            clients = []
            for _ in range(4 * FILES):
                with contextlib.suppress(OSError):  # the server refuses or resets some connections, as expected
                    clients.append(stack.enter_context(raw(server.port)))
            normal.rounds(2)
            assert clients
        assert server.process is not None
        assert server.process.poll() is None
        served = False
        while not served:  # until the server notices that they are closed, it may refuse new clients, too
            with raw(server.port) as client, contextlib.suppress(OSError):
                client.send(ASKED)
                client.until(lambda client=client: client.closed or bool(client.data(1)))  # type: ignore[misc]
                served = bool(client.data(1))
                assert not served or client.status(1) == (0, "")
        assert "connections_refused" in server.log_path.read_text()


def test_a_new_client_replaces_an_idle_one(tmp_path: Path) -> None:
    config = tmp_path / "config.toml"
    config.write_text("[plugins.frontend.etcd]\nconnections_max = 10\n")
    member = trimaran(tmp_path / "member", "--storage", "memory", "--config-file", str(config))
    with running(member) as server, contextlib.ExitStack() as stack:
        idle: list[Raw] = []
        while len(idle) < 10:  # the connection of the last health check may still count
            client = stack.enter_context(raw(server.port))
            client.until(lambda client=client: client.closed or bool(client.frames))  # type: ignore[misc]
            if client.frames:
                idle.append(client)
        served = 0
        while served < 3:  # they are idle after one second without data; until then new clients are refused
            with raw(server.port) as client:
                client.send(ASKED)
                client.until(lambda client=client: client.closed or bool(client.data(1)))  # type: ignore[misc]
                served += bool(client.data(1))
        for client in idle:
            client.read_what_is_there()
        gone = [client for client in idle if client.closed]
        assert gone
        assert all(any(each.kind == f.GOAWAY for each in client.frames) for client in gone)


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, ssl.SSLContext]]:
    directory = tmp_path_factory.mktemp("tls")
    authority = trustme.CA()
    issued = authority.issue_cert("localhost", "127.0.0.1")
    issued.cert_chain_pems[0].write_to_path(directory / "cert.pem")
    issued.private_key_pem.write_to_path(directory / "key.pem")
    (directory / "config.toml").write_text("[plugins.frontend.etcd]\nhandshake_timeout = 1.0\nlinger = 0.5\n")
    context = ssl.create_default_context()
    authority.configure_trust(context)
    flags = ["--cert-file", str(directory / "cert.pem"), "--key-file", str(directory / "key.pem")]
    flags += ["--storage", "memory", "--config-file", str(directory / "config.toml")]
    with running(trimaran(directory / "member", *flags, tls=context, may_fork=False)) as server:
        yield server, context


NO_TLS = {
    "plain HTTP/2": f.PREFACE + f.settings_frame({}),
    "plain HTTP/1.1": b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n",
    "zeros": bytes(1000),
    "a hello that says it is longer than a record may be": b"\x16\x03\x01\xff\xff\x01" + bytes(20_000),
    "an old version": b"\x80\x2e\x01\x00\x02" + bytes(60),
    "half a hello": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    "nothing": b"",
}


@pytest.mark.parametrize("name", NO_TLS)
def test_a_non_tls_connection_is_closed_and_others_are_served(secure: tuple[Server, ssl.SSLContext], name: str) -> None:
    server, context = secure
    with many(server.port, 20, NO_TLS[name]) as clients:
        with raw(server.port, tls=context) as client:
            client.send(ASKED)
            assert client.status(1) == (0, "")
        for garbage in clients:
            garbage.until_closed()


def test_a_broken_record_after_the_handshake_ends_its_connection(secure: tuple[Server, ssl.SSLContext]) -> None:
    server, context = secure
    with raw(server.port, tls=context) as client, raw(server.port, tls=context) as other:
        below = socket.socket(fileno=socket.dup(client.socket.fileno()))
        below.setblocking(True)
        below.sendall(b"\x17\x03\x03\x00\x20" + bytes(32))
        below.close()
        client.until_closed()
        other.send(ASKED)
        assert other.status(1) == (0, "")


def test_abandoned_handshakes_have_a_bounded_cost(secure: tuple[Server, ssl.SSLContext]) -> None:
    server, context = secure
    assert server.process is not None
    before = memory_mib(server.process.pid)
    for _ in range(5):
        with many(server.port, 100, NO_TLS["half a hello"]), raw(server.port, tls=context) as client:
            client.send(ASKED)
            assert client.status(1) == (0, "")
    assert memory_mib(server.process.pid) - before <= 32
