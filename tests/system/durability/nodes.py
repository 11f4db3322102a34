"""An embedded node, calls to it that a task can wait for, and a digest of every file in a directory."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any

import structlog
import trio

from tests.kernel.member.plain import PlainCall
from trimaran.api.messages import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    SnapshotRequest,
)
from trimaran.runtime.base.config import NodeConfig
from trimaran.state.dump import dump
from trimaran_server.lifecycle import open_node
from trimaran_server.node import Node

QUIET = structlog.wrap_logger(structlog.ReturnLogger())
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"


class Waiting(PlainCall):
    def __init__(self, path: str) -> None:
        super().__init__(path)
        self.over = trio.Event()

    def reply(self, message: bytes) -> None:
        super().reply(message)
        self.over.set()

    def fail(self, code: int, text: str) -> None:
        super().fail(code, text)
        self.over.set()


async def call(node: Node, path: str, request: Any) -> Waiting:
    made = Waiting(path)
    node.methods[path].start(made, request.SerializeToString())
    await made.over.wait()
    return made


def settings(data_dir: Path, **changed: Any) -> NodeConfig:
    return NodeConfig(data_dir=data_dir, listen_client_urls=(), **changed)


async def put(node: Node, key: bytes, value: bytes = b"v", lease: int = 0) -> bool:
    """Put a key; returns whether the write was acknowledged."""
    made = await call(node, PUT, PutRequest(key=key, value=value, lease=lease))
    return made.status == (0, "")


async def everything(node: Node) -> dict[bytes, bytes]:
    got = await call(node, RANGE, RangeRequest(key=b"\0", range_end=b"\0"))
    return {kv.key: kv.value for kv in got.answer.kvs}


def read_back(config: NodeConfig) -> dict[bytes, bytes]:
    """Start a node on the directory, read every key, and stop the node."""

    async def main() -> dict[bytes, bytes]:
        async with open_node(config, log=QUIET) as node:
            return await everything(node)

    return trio.run(main)


#: The id of the lease that `fill` grants.
LEASE = 4711


async def fill(node: Node) -> None:
    """Write data of every kind: old versions, deleted keys, keys on a lease, a compaction and later writes."""
    await call(node, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=LEASE, TTL=3600))
    for n in range(60):
        assert await put(node, b"k%d" % (n % 9), b"%d" % n, LEASE if n % 3 == 0 else 0)
    await call(node, "/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"k5", range_end=b"k7"))
    await call(node, "/etcdserverpb.KV/Compact", CompactionRequest(revision=40, physical=True))
    for n in range(60, 80):
        assert await put(node, b"k%d" % (n % 6), b"%d" % n)
    await call(node, "/etcdserverpb.KV/DeleteRange", DeleteRangeRequest(key=b"k0"))
    assert await put(node, b"held", b"by the lease", LEASE)


def filled(data_dir: Path, **changed: Any) -> NodeConfig:
    """Settings of a directory that `fill` has filled; its member was stopped normally."""
    config = settings(data_dir, **changed)

    async def main() -> None:
        async with open_node(config, log=QUIET) as node:
            await fill(node)

    trio.run(main)
    return config


async def save_snapshot(node: Node, path: Path) -> None:
    """As `etcdctl snapshot save`: write the stream to a file that ends with its SHA-256."""
    taken = await call(node, "/etcdserverpb.Maintenance/Snapshot", SnapshotRequest())
    await trio.Path(path).write_bytes(b"".join(message.blob for message in taken.messages))


async def save_dump(node: Node, path: Path) -> None:
    """Save a snapshot in trimaran's older format: the state as it is stored, and its SHA-256 at the end."""
    node.replica.flush_state()
    snapshot = await node.replica.stores.state_worker.run(node.replica.stores.state.snapshot)
    try:
        content = b"".join(dump(snapshot))
    finally:
        snapshot.close()
    await trio.Path(path).write_bytes(content + hashlib.sha256(content).digest())


def digests(directory: Path) -> dict[str, str]:
    """Every file and directory below, with a digest of its bytes."""
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        for path in sorted(directory.rglob("*"))
    }
