"""Every built-in transport keeps the contract of transport plugins."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import trustme

import trimaran_nacl
import trimaran_tcp
import trimaran_tcp.tls
from tests.transport.certificates import member_files
from trimaran.hooks.loader import TRANSPORT, Plugins, installed
from trimaran.hooks.transport import TRANSPORT_API_VERSION, KnownPeer, TransportOptions
from trimaran_support.sockets import bind_file, path_of
from trimaran_testing.transport import Members, PeerTransportContract


class TestTcp(PeerTransportContract):
    def open(self, folder: Path) -> Members:
        known = [KnownPeer(1, "tcp://127.0.0.1:1"), KnownPeer(2, "tcp://127.0.0.1:2")]
        first, second = (TransportOptions(["tcp://127.0.0.1:0"], folder, self.log, lambda: known) for _ in range(2))
        return Members(trimaran_tcp.trimaran_transport(), first, second)


class FileStreams:
    """Direct connections to a transport's socket files."""

    async def connect(self, url: str) -> trio.abc.Stream:
        return await trio.open_unix_socket(path_of(url))

    async def listen(self, like: str) -> tuple[trio.SocketListener, str]:
        path = f"{path_of(like)}x"
        return trio.SocketListener(trio.socket.from_stdlib_socket(bind_file(path, 1))), f"unix://{path}"

    def nowhere(self, like: str) -> list[str]:
        return [f"{like}-nobody", f"unix://{'a' * 200}", "unix://"]


class TestUnix(PeerTransportContract):
    def open(self, folder: Path) -> Members:
        known = [KnownPeer(1, "unix:///run/1"), KnownPeer(2, "unix:///run/2")]
        first, second = (
            TransportOptions([f"unix://{folder}/{number}"], folder, self.log, lambda: known) for number in (1, 2)
        )
        return Members(trimaran_tcp.trimaran_transport(), first, second, FileStreams())


class TestTls(PeerTransportContract):
    authority = trustme.CA()

    def open(self, folder: Path) -> Members:
        known = [KnownPeer(1, "https://127.0.0.1:1"), KnownPeer(2, "tls://localhost:2")]
        first, second = (
            TransportOptions(
                ["tls://127.0.0.1:0"],
                folder,
                self.log,
                lambda: known,
                member_files(folder / name, self.authority, "127.0.0.1", name),
            )
            for name in ("one.example.org", "localhost")
        )
        return Members(trimaran_tcp.tls.trimaran_transport(), first, second)


class TestNacl(PeerTransportContract):
    def open(self, folder: Path) -> Members:
        plugin = trimaran_nacl.trimaran_transport()
        keys = plugin.keys
        assert keys is not None
        folders = [folder / "1", folder / "2"]
        for each in folders:
            if not (each / keys.file_name).exists():
                keys.make(each / keys.file_name)
        known = [
            KnownPeer(number, keys.url(keys.read(each / keys.file_name), "127.0.0.1:2380"))
            for number, each in enumerate(folders, 1)
        ]
        first, second = (TransportOptions(["nacl://127.0.0.1:0"], each, self.log, lambda: known) for each in folders)
        return Members(plugin, first, second)


@pytest.mark.parametrize("name", [point.name for point in installed(TRANSPORT)])
def test_each_module_declares_a_plugin_of_its_own_name(name: str) -> None:
    declared = Plugins().transport(name)
    assert declared.name == name
    assert declared.summary
    assert declared.api_version == TRANSPORT_API_VERSION
