"""The contract suites of the built-in network transports, shared by their tests and the benchmark."""

from __future__ import annotations

from pathlib import Path

import trustme

import trimaran_nacl
import trimaran_tcp
import trimaran_tcp.tls
from tests.plugins.transport.certificates import member_files
from trimaran.hooks.transport import KnownPeer, TransportOptions
from trimaran_testing.transport import Members, PeerTransportContract


class TcpSuite(PeerTransportContract):
    def open(self, folder: Path) -> Members:
        known = [KnownPeer(1, "tcp://127.0.0.1:1"), KnownPeer(2, "tcp://127.0.0.1:2")]
        first, second = (TransportOptions(["tcp://127.0.0.1:0"], folder, self.log, lambda: known) for _ in range(2))
        return Members(trimaran_tcp.trimaran_transport(), first, second)


class TlsSuite(PeerTransportContract):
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


class NaclSuite(PeerTransportContract):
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
