"""Slow name servers, and keepalives."""

import os
import socket
from contextlib import suppress

import pytest
import trio

import trimaran
from tests.servers import free_port
from trimaran.hooks.log import QuietLog
from trimaran.hooks.transport import LinkError, TransportOptions
from trimaran_support.addresses import look_up
from trimaran_tcp.tcp import open_tcp


class SlowNames:
    def __init__(self):
        self.responses = trio.Semaphore(0)

    async def getaddrinfo(self, _host, port, *_):
        await self.responses.acquire()
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]


def test_late_result_of_a_lookup_is_used_and_the_error_names_the_lookup(tmp_path):
    async def main():
        trio.socket.set_custom_hostname_resolver(names := SlowNames())
        transport = open_tcp(TransportOptions(["tcp://127.0.0.1:0"], tmp_path, QuietLog(), list, handshake_s=2))
        url = transport.urls[0].replace("127.0.0.1", "peer.test")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(transport.serve, lambda link: link.receive())
            with pytest.raises(LinkError, match=r"looking up 'peer\.test' takes longer"):
                await transport.dial(url, b"hello")
            names.responses.release()
            for _ in range(2):  # the second lookup never ends
                await (await transport.dial(url, b"hello")).aclose()
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_link_local_address_keeps_its_interface():
    assert trio.run(look_up, ("fe80::1%lo", 1)) == [(socket.AF_INET6, ("fe80::1", 1, 0, socket.if_nametoindex("lo")))]


def idle_times(port):
    """Those of this process's connections to or from the port; 0 without keepalives."""
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # it is closed, or a listener
            if os.readlink(f"/proc/self/fd/{name}").startswith("socket:"):
                with socket.socket(fileno=os.dup(int(name))) as each:
                    if each.family == socket.AF_INET and port in (each.getpeername()[1], each.getsockname()[1]):
                        is_on = each.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
                        yield is_on and each.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)


def test_both_ends_of_client_and_peer_connections_send_keepalives(tmp_path):
    async def main():
        url = f"http://127.0.0.1:{(port := free_port())}"
        async with trimaran.open_node(storage="memory", listen_client_urls=url), trimaran.connect(url) as client:
            await client.get("k")
            assert list(idle_times(port)) == [15, 15]
        url = f"tcp://127.0.0.1:{(port := free_port())}"
        transport = open_tcp(TransportOptions([url], tmp_path, QuietLog(), list))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(transport.serve, lambda _: trio.Event().wait())
            link = await transport.dial(url, b"hello")
            assert list(idle_times(port)) == [15, 15]
            await link.aclose()
            nursery.cancel_scope.cancel()

    trio.run(main)
