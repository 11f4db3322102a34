"""Three members in one process over each built-in transport, with real sockets; and a change of a key under load."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
import trustme

from tests.plugins.transport.certificates import member_files
from tests.servers import free_port
from tests.system.durability.nodes import call, put
from trimaran.api.messages import MemberUpdateRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from trimaran.hooks.transport import PeerTlsFiles
from trimaran.runtime.base.config import NodeConfig
from trimaran_nacl.keys import make_key, url_of
from trimaran_server.node import Node
from trimaran_testing.cluster import LocalCluster
from trimaran_testing.local import LocalNet
from trimaran_testing.recording import KeptLog

RANGE = "/etcdserverpb.KV/Range"
UPDATE = "/etcdserverpb.Cluster/MemberUpdate"
NAMES = ("m1", "m2", "m3")


class Setup:
    """What each member needs for a scheme: its URL, and files."""

    def __init__(self, scheme: str, folder: Path) -> None:
        self.folder = folder
        self.urls: dict[str, str] = {}
        self.tls: dict[str, PeerTlsFiles] = {}
        authority = trustme.CA()
        for name in NAMES:
            address = f"127.0.0.1:{free_port()}"
            self.urls[name] = f"{scheme}://{address}"
            if scheme == "unix":
                self.urls[name] = f"unix://{folder}/{name}.sock"
            elif scheme == "nacl":
                self.urls[name] = url_of(make_key(folder / name / "nacl.key"), address)
            elif scheme == "https":
                self.tls[name] = member_files(folder / f"{name}-files", authority, "127.0.0.1")

    def config(self, name: str, **settings: Any) -> NodeConfig:
        return NodeConfig(
            name=name,
            data_dir=self.folder / name,
            listen_client_urls=(),
            listen_peer_urls=(self.urls[name],),
            initial_advertise_peer_urls=(self.urls[name],),
            initial_cluster=",".join(f"{each}={url}" for each, url in self.urls.items()),
            peer_tls=self.tls.get(name, PeerTlsFiles()),
            heartbeat_interval_s=0.05,
            election_timeout_s=0.5,
            strict_reconfig_check=False,
            initial_corrupt_check=False,
            **settings,
        )


@asynccontextmanager
async def cluster_of(setup: Setup, log: KeptLog, **settings: Any) -> AsyncIterator[LocalCluster]:
    async with trio.open_nursery() as nursery:
        cluster = LocalCluster(nursery, LocalNet(), log)
        for name in NAMES:
            cluster.launch(setup.config(name, **settings))
        await cluster.until(lambda: len(cluster.nodes) == len(NAMES))
        yield cluster
        nursery.cancel_scope.cancel()


def _key(url: str) -> str:
    return url.partition("://")[2].partition("@")[0]


async def value(node: Node, key: bytes) -> bytes:
    """A linearizable read."""
    return bytes((await call(node, RANGE, RangeRequest(key=key))).answer.kvs[0].value)


@pytest.mark.parametrize("scheme", ["http", "https", "nacl", "unix"])
def test_members_elect_write_and_read(scheme: str, tmp_path: Path) -> None:
    async def test() -> None:
        async with cluster_of(Setup(scheme, tmp_path), KeptLog(), storage="memory") as cluster:
            for number, node in enumerate(cluster.nodes.values()):
                assert await put(node, b"k%d" % number, b"v" * 300_000)
            for node in cluster.nodes.values():
                assert await value(node, b"k2") == b"v" * 300_000

    trio.run(test)


def test_a_key_is_rotated_while_the_cluster_stays_available(tmp_path: Path) -> None:
    """docs/peer-transports.md, how to change a key: its four steps, with a write after each."""

    async def test() -> None:
        setup = Setup("nacl", tmp_path)
        log = KeptLog()
        async with cluster_of(setup, log, storage="sqlite") as cluster:
            member = cluster.nodes["m3"].member.id
            old = setup.urls["m3"]
            public = make_key(tmp_path / "new.key")
            new = url_of(public, old.rpartition("@")[2])

            async def update(*urls: str) -> None:
                request = MemberUpdateRequest(ID=member, peerURLs=urls)
                assert (await call(cluster.nodes["m1"], UPDATE, request)).status == (0, "")
                assert await put(cluster.nodes["m1"], b"updated", b"".join(url.encode() for url in urls))

            await update(old, new)
            await cluster.stop("m3")
            assert await put(cluster.nodes["m1"], b"without", b"m3")
            cluster.configs["m3"] = replace(
                cluster.configs["m3"],
                listen_peer_urls=(new,),
                initial_advertise_peer_urls=(new,),
                initial_cluster=setup.config("m3").initial_cluster.replace(old, new),
                plugin_options={"transport.nacl": {"key_file": str(tmp_path / "new.key")}},
            )
            node = await cluster.start("m3")
            assert await value(node, b"without") == b"m3"
            await update(new)
            assert await value(node, b"updated") == new.encode()
            # The old key is no longer accepted, even if everything else is unchanged.
            await cluster.stop("m3")
            cluster.launch(setup.config("m3", storage="sqlite"))
            await cluster.until(lambda: any(f"its key {_key(old)} is in no known" in reason for reason in log.refusals))
            assert "m3" not in cluster.nodes
            assert await put(cluster.nodes["m1"], b"k", b"v")

    trio.run(test)


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.parametrize("scheme", ["http", "https", "nacl"])
def test_members_accept_from_peers_what_their_own_limits_refuse(scheme: str, tmp_path: Path) -> None:
    """m2 gets the transaction in a message, and m3 in a snapshot."""
    large = bytes(5_000_000)
    puts = [RequestOp(request_put=PutRequest(key=key, value=data)) for key, data in ((b"a", large), (b"b", b""))]
    low = {"max_request_bytes": 1000, "max_txn_ops": 1, "quota_backend_bytes": 1 << 20, "value_cache_bytes": 1000}

    async def test() -> None:
        setup = Setup(scheme, tmp_path)
        async with trio.open_nursery() as nursery:
            cluster = LocalCluster(nursery, LocalNet(), KeptLog())
            for name, limits in zip(NAMES, ({"max_request_bytes": 10 << 20}, low, low), strict=True):
                config = setup.config(name, snapshot_count=1, snapshot_catchup_entries=0, **limits)
                cluster.launch(replace(config, election_timeout_s=2.0))
            await cluster.until(lambda: len(cluster.nodes) == len(NAMES))
            await cluster.stop("m3")
            assert (await call(cluster.nodes["m1"], "/etcdserverpb.KV/Txn", TxnRequest(success=puts))).status == (0, "")
            index = cluster.nodes["m1"].status().applied_index
            with trio.fail_after(60):
                while any(node.member.consensus.first_index <= index for node in cluster.nodes.values()):
                    await put(cluster.nodes["m1"], b"small")
            await cluster.start("m3")
            assert [await value(node, b"a") == large for node in cluster.nodes.values()] == [True] * 3
            nursery.cancel_scope.cancel()

    trio.run(test)
