"""A member with more TLS handshakes than time spends it on those that can still succeed."""

import socket
import ssl
from contextlib import ExitStack

import pytest
import trio
import trustme

from tests.plugins.frontend.etcd.peer import EchoMember
from tests.plugins.frontend.etcd.serving import host_port, run, serving
from tests.plugins.transport.certificates import write_pair
from trimaran.hooks.frontend import TlsFiles
from trimaran_support.tls_files import TlsPipe

URLS = ["https://127.0.0.1:0"]


@pytest.fixture
def files(tmp_path):
    return TlsFiles(*write_pair(trustme.CA().issue_cert("127.0.0.1"), tmp_path / "server"))


def client_hello():
    client = TlsPipe(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "127.0.0.1")
    client.shake_hands()
    return client.take_output()


@pytest.mark.parametrize("gives_up", [False, True])
def test_no_handshake_begins_for_a_client_that_has_given_up(files, gives_up):
    async def main():
        async with serving(EchoMember(), URLS, tls=files) as frontend:
            with socket.create_connection(host_port(frontend)) as client:
                client.sendall(client_hello())
                if gives_up:
                    client.shutdown(socket.SHUT_WR)
                await trio.lowlevel.wait_readable(client)
                assert client.recv(1) == (b"" if gives_up else b"\x16")

    run(main)


def test_begun_handshakes_go_first_and_then_the_newest(files):
    async def main():
        async with serving(EchoMember(), URLS, tls=files) as frontend:
            with ExitStack() as stack:
                clients = []
                for count in range(1, 5):
                    clients.append(stack.enter_context(socket.create_connection(host_port(frontend))))
                    while frontend.connections < count:
                        await trio.lowlevel.checkpoint()
                clients[1].sendall(client_hello())
                await trio.lowlevel.wait_readable(clients[1])
                wires = list(frontend._wires)
                assert sorted(range(4), key=lambda at: wires[at].used_s) == [1, 3, 2, 0]

    run(main)
