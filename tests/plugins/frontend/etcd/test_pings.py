"""Which ports limit a client's pings. Source: etcd server/embed/serve.go."""

from __future__ import annotations

import ssl

import pytest
import trio
import trustme

from tests.plugins.frontend.etcd.peer import HELLO, EchoMember
from tests.plugins.frontend.etcd.serving import Client, host_port, run
from tests.plugins.transport.certificates import write_pair
from trimaran.hooks.frontend import TlsFiles
from trimaran_etcd.frontend import EtcdFrontend
from trimaran_etcd.listeners import Serves, open_listeners
from trimaran_h2 import frames as f


@pytest.mark.parametrize(
    ("scheme", "serves", "is_limited"),
    [("https", Serves.ALL, False), ("https", Serves.GRPC, True), ("http", Serves.ALL, True)],
)
def test_pings_are_limited_except_on_a_tls_port_that_also_serves_http(tmp_path, scheme, serves, is_limited):
    authority = trustme.CA()
    files = TlsFiles(*write_pair(authority.issue_cert("127.0.0.1"), tmp_path / "server"))
    context = ssl.create_default_context()
    authority.configure_trust(context)

    async def main():
        frontend = EtcdFrontend(EchoMember(), open_listeners([f"{scheme}://127.0.0.1:0"], files, serves=serves))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(frontend.serve)
            async with await trio.open_tcp_stream(*host_port(frontend)) as stream:
                client = Client(stream)
                if scheme == "https":
                    client = Client(trio.SSLStream(stream, context, server_hostname="127.0.0.1"))
                await client.send(HELLO + 8 * f.ping_frame(bytes(8), ack=False) + client.peer.request(1))
                first = await client.until(lambda frame: frame.kind in (f.GOAWAY, f.HEADERS))
                assert (first.kind == f.GOAWAY) == is_limited
            nursery.cancel_scope.cancel()

    run(main)
