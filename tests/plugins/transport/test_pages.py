"""HTTP requests to a peer port."""

from __future__ import annotations

import http.client
import json
from pathlib import Path

import trio

from trimaran.client import open_node


def test_version_and_members_are_served_on_a_peer_port(tmp_path: Path) -> None:
    def ask(url: str, method: str, path: str) -> tuple[int, bytes]:
        connection = http.client.HTTPConnection(url.partition("://")[2], timeout=20)
        connection.request(method, path)
        with connection.getresponse() as response:
            body = response.read()
        connection.close()
        return response.status, body

    async def main() -> None:
        peer = "http://127.0.0.1:0"
        async with open_node(data_dir=tmp_path / "data", storage="memory", listen_peer_urls=[peer], name="one") as node:
            [url] = node.node.replica.peers.urls

            async def asked(method: str, path: str) -> tuple[int, bytes]:
                return await trio.to_thread.run_sync(ask, url, method, path)

            status, body = await asked("GET", "/version")
            assert (status, json.loads(body)) == (200, node.node.version())
            status, body = await asked("GET", "/members?x=y")
            [member] = json.loads(body)
            assert (status, member["id"], member["name"]) == (200, node.node.member.id, "one")
            assert await asked("HEAD", "/members") == (200, b"")
            assert await asked("GET", "/health") == (404, b"404 page not found\n")

    trio.run(main)
