"""As in etcd, 0.0.0.0 means every address of both families, for clients and for peers."""

import socket

import pytest
import trio

from tests.servers import free_port
from tests.system.durability.nodes import QUIET
from trimaran.runtime.base.config import NodeConfig
from trimaran_server.lifecycle import open_node


@pytest.mark.parametrize("hosts", [["0.0.0.0"], ["0.0.0.0", "[::1]"], ["[::1]", "0.0.0.0"]], ids=",".join)
def test_any_address_accepts_both_families(hosts, tmp_path):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    client, peer = free_port(), free_port()
    urls = {
        "listen_client_urls": [f"http://{host}:{client}" for host in hosts],
        "listen_peer_urls": [f"http://{host}:{peer}" for host in hosts],
    }

    async def main():
        async with open_node(NodeConfig(data_dir=tmp_path, storage="memory", **urls), log=QUIET):
            for host in ("127.0.0.1", "::1"):
                for port in (client, peer):
                    async with await trio.open_tcp_stream(host, port) as stream:
                        await stream.send_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
                        assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")

    trio.run(main)
