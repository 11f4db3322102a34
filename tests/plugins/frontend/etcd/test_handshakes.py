"""TLS handshakes run on a thread. With more of them than time, those that can still succeed go first."""

import os
import socket
import ssl
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
import trio.testing
import trustme

from tests.plugins.frontend.etcd.peer import HELLO, EchoMember
from tests.plugins.frontend.etcd.serving import HANGS_AFTER_S, host_port, run, serving
from tests.plugins.transport.certificates import write_pair
from trimaran.hooks.frontend import TlsFiles
from trimaran_etcd import handshakes
from trimaran_etcd.client_tls import ClientPipe
from trimaran_h2 import frames as f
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


class Gate:
    """Holds the server's steps on their thread until it is opened."""

    def __init__(self, monkeypatch):
        self.reached = threading.Event()
        self.opened = threading.Event()

        def shake_hands(tls):
            self.reached.set()
            assert self.opened.wait(HANGS_AFTER_S)
            TlsPipe.shake_hands(tls)

        monkeypatch.setattr(ClientPipe, "shake_hands", shake_hands)


async def until(condition):
    while not condition():
        await trio.lowlevel.checkpoint()


async def say_hello(frontend):
    client = await trio.open_tcp_stream(*host_port(frontend))
    await client.send_all(client_hello())
    return client


def has_thread():
    return any(thread.name == "trimaran-handshakes" for thread in threading.enumerate())


class Connection:
    def __init__(self, name, finished):
        self._name = name
        self._finished = finished
        self.is_lent = False

    def before_step(self):
        self.is_lent = True
        return SimpleNamespace(shake_hands=lambda: None)

    def after_step(self, error):
        self._finished.append(error or self._name)


def test_begun_handshakes_go_first_and_then_the_newest(monkeypatch):
    monkeypatch.setattr(handshakes, "STEPS_MAX", 1)

    async def main():
        finished = []
        with closing(handshakes.Handshakes(SimpleNamespace(is_behind=False))) as queue:
            for name in ("running", "old", "begun 1", "new", "begun 2"):
                queue.add(Connection(name, finished), has_begun=name.startswith("begun"))
            await until(lambda: len(finished) == 5)
        assert finished == ["running", "begun 1", "begun 2", "new", "old"]

    run(main)


@pytest.mark.parametrize(("is_behind", "steps"), [(False, handshakes.STEPS_MAX), (True, handshakes.STEPS_BEHIND_MAX)])
def test_thread_gets_fewer_steps_in_a_turn_while_connected_clients_wait(is_behind, steps):
    async def main():
        finished = []
        connections = [Connection(number, finished) for number in range(50)]
        with closing(handshakes.Handshakes(SimpleNamespace(is_behind=is_behind))) as queue:
            for connection in connections:
                queue.add(connection, has_begun=False)
            assert sum(connection.is_lent for connection in connections) == steps
            await until(lambda: len(finished) == 50)

    run(main)


def test_connections_that_time_out_during_or_before_their_step_leave_nothing_behind(files, monkeypatch):
    monkeypatch.setattr(handshakes, "STEPS_MAX", 1)
    monkeypatch.setattr(handshakes, "STEPS_BEHIND_MAX", 1)
    gate = Gate(monkeypatch)

    async def main():
        async with (
            serving(EchoMember(), URLS, tls=files) as frontend,
            await say_hello(frontend) as first,
            await say_hello(frontend) as second,
        ):
            await until(lambda: gate.reached.is_set() and frontend._shared.handshakes._new)
            for wire in list(frontend._wires):
                wire.expire(trio.current_time())
            await until(lambda: not frontend.connections)
            assert not frontend._shared.handshakes._new
            async with await say_hello(frontend) as third:  # it may get the descriptor of the first
                await until(lambda: frontend._shared.handshakes._new)
                gate.opened.set()
                assert [await each.receive_some(1) for each in (first, second, third)] == [b"", b"", b"\x16"]

    run(main)


def test_shutdown_during_a_step_ends_the_thread(files, monkeypatch):
    gate = Gate(monkeypatch)

    async def main():
        async with serving(EchoMember(), URLS, tls=files) as frontend:
            assert not has_thread()
            client = await say_hello(frontend)
            await until(gate.reached.is_set)
            gate.opened.set()
        async with client:
            assert not has_thread()
            await trio.testing.wait_all_tasks_blocked()  # the result arrives after the end
            assert await client.receive_some() == b""

    run(main)


@pytest.mark.parametrize(("owner", "method"), [(ClientPipe, "shake_hands"), (threading.Thread, "start")])
def test_failed_step_or_thread_start_ends_only_its_connection(files, monkeypatch, owner, method):
    def fail(_self):
        raise RuntimeError("no resources")

    async def main():
        async with serving(EchoMember(), URLS, tls=files) as frontend:
            await trio.testing.wait_all_tasks_blocked()  # the frontend may start a thread for an import
            with monkeypatch.context() as patch:
                patch.setattr(owner, method, fail)
                async with await say_hello(frontend) as client:
                    assert await client.receive_some(1) == b""
            async with await say_hello(frontend) as client:
                assert await client.receive_some(1) == b"\x16"

    run(main)


def test_input_that_arrives_with_the_end_of_the_handshake_is_served(files):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    tls = TlsPipe(context, "127.0.0.1")

    async def main():
        async with (
            serving(EchoMember(), URLS, tls=files) as frontend,
            await trio.open_tcp_stream(*host_port(frontend)) as client,
        ):
            tls.shake_hands()
            while not tls.ready:
                await client.send_all(tls.take_output())
                tls.feed(await client.receive_some())
                tls.shake_hands()
            await client.send_all(tls.send(HELLO + f.ping_frame(b"12345678", ack=False)))
            received = b""
            while f.ping_frame(b"12345678", ack=True) not in received:
                tls.feed(await client.receive_some())
                received += tls.read()

    run(main)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_fork_waits_for_the_current_step(monkeypatch):
    """The child could otherwise inherit a lock of OpenSSL."""
    reached, is_forking, ended = threading.Event(), threading.Event(), threading.Event()

    def shake_hands():
        reached.set()
        is_forking.wait(HANGS_AFTER_S)
        ended.set()

    async def main():
        connection = Connection("slow", [])
        monkeypatch.setattr(connection, "before_step", lambda: SimpleNamespace(shake_hands=shake_hands))
        with closing(handshakes.Handshakes(SimpleNamespace(is_behind=False))) as queue:
            queue.add(connection, has_begun=False)
            await until(reached.is_set)
            is_forking.set()
            child = os.fork()
            if not child:
                os._exit(0 if ended.is_set() and handshakes._IN_OPENSSL.acquire(blocking=False) else 1)
            assert (await trio.to_thread.run_sync(os.waitpid, child, 0))[1] == 0

    run(main)
