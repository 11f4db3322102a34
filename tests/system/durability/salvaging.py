"""Stopped members with a known history, and what a salvage makes of them."""

from __future__ import annotations

import shutil
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

import trio

from tests.system.durability.nodes import LEASE, QUIET, call, digests, put, settings
from trimaran.api import messages as pb
from trimaran.api.wire import decode_kv
from trimaran.hooks.loader import Plugins
from trimaran.mvcc.batch import WriteBatch
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.storage.stores import open_directory
from trimaran.state import auth, leases, meta
from trimaran.state.auth import AuthState
from trimaran.state.entry import Kind
from trimaran_cipher.cipher import Key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_cli.salvage.run import salvage
from trimaran_server.lifecycle import open_node
from trimaran_tools.check import check_data_dir
from trimaran_tools.stored_state import StoredKeys

BACKENDS = {
    "sqlite": {},
    "lmdb": {"storage": "lmdb"},
    "sqlite-log": {"log_storage": "sqlite"},
    "lmdb-log": {"storage": "lmdb", "log_storage": "lmdb"},
    "encrypted": {"wrappers": ("encrypted",)},
    "encrypted-lmdb": {"storage": "lmdb", "wrappers": ("encrypted",)},
}


class Contents(NamedTuple):
    revision: int
    keys: dict
    leases: dict
    auth: AuthState

    @property
    def values(self):
        return {key: kv.value for key, kv in self.keys.items()}


def member(folder: Path, backend: str = "sqlite", **changed) -> NodeConfig:
    options = {"storage.segments": {"segment_bytes": 1 << 16}} if "log" not in backend else {}
    if "encrypted" in backend:
        key = Key(bytes(range(32)))
        write_key_file(folder / "keys", KeyFile(key, (key,)))
        options["wrapper.encrypted"] = {"key_file": str(folder / "keys")}
    return settings(folder / "data", plugin_options=options, **BACKENDS[backend], **changed)


def run(config: NodeConfig, work) -> None:
    async def main():
        async with open_node(config, log=QUIET) as node:
            await work(node)

    trio.run(main)


def write(config: NodeConfig, *changes: tuple[bytes, bytes | None]) -> None:
    """One revision for each; None deletes the key."""

    async def work(node):
        for key, value in changes:
            if value is None:
                await call(node, "/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest(key=key))
            else:
                assert await put(node, key, value)

    run(config, work)


async def write_at_random(node, chance: Random, count: int, *, compacts: bool = False) -> None:
    await call(node, "/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=LEASE, TTL=3000))
    for number in range(count):
        key, other, kind = b"key/%02d" % chance.randrange(60), b"key/%02d" % chance.randrange(60), chance.random()
        value = b"%d:" % number + chance.randbytes(chance.choice((5, 50, 50, 500, 5000)))
        if kind < 0.15:
            await call(node, "/etcdserverpb.KV/DeleteRange", pb.DeleteRangeRequest(key=key))
        elif kind < 0.3:
            exists = pb.Compare(key=other, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=1)
            puts = [pb.RequestOp(request_put=pb.PutRequest(key=each, value=value)) for each in (key, key + b"+")]
            await call(node, "/etcdserverpb.KV/Txn", pb.TxnRequest(compare=[exists], success=puts, failure=puts[1:]))
        else:
            assert await put(node, key, value, LEASE if kind > 0.9 else 0)
        if compacts and number == count // 2:
            await call(node, "/etcdserverpb.KV/Compact", pb.CompactionRequest(revision=count // 3, physical=True))


def add_users(config: NodeConfig, *, enabled: bool) -> None:
    """Writes to the state directly, so the log must not have the whole history."""
    state, batch = AuthState(), WriteBatch()
    permission = pb.Permission(key=b"public/a", range_end=b"public/z")
    for kind, request in [
        *((Kind.USER_ADD, pb.AuthUserAddRequest(name=name, hashedPassword="aGFzaA==")) for name in ("root", "alice")),
        (Kind.ROLE_ADD, pb.AuthRoleAddRequest(name="reader")),
        (Kind.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="reader", perm=permission)),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="alice", role="reader")),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root")),
        *([(Kind.AUTH_ENABLE, pb.AuthEnableRequest())] if enabled else []),
    ]:
        state.apply(kind, request.SerializeToString(), batch)
    with closing(open_directory(config, Plugins())) as opened:
        opened.state.commit(batch)
        opened.state.commit(batch)  # a damaged store may fall back to its previous transaction
        opened.state.sync()


def forget_log(config: NodeConfig) -> None:
    """Drop the applied entries, as a member does sooner or later."""
    with closing(open_directory(config, Plugins())) as opened:
        applied = meta.decode_applied(opened.state.get(meta.BUCKET, meta.APPLIED_KEY))
        opened.log.reset(*applied, opened.log.load().hard_state)


def state_files(config: NodeConfig) -> list[Path]:
    return sorted(path for path in config.data_dir.glob("state*") if path.suffix in (".db", ".mdb"))


def log_files(config: NodeConfig) -> list[Path]:
    folder = config.wal_dir or config.data_dir
    return sorted([*folder.glob("log/*.seg"), *folder.glob("log.db"), *folder.glob("log-*.mdb")])


def leave_unapplied(config: NodeConfig, change) -> Contents:
    """As after kill -9, only the log has what `change` writes. Returns the contents with it."""
    (path,) = state_files(config)
    before = path.read_bytes()
    change()
    expected = contents(config)
    path.write_bytes(before)
    return expected


def change_bytes(paths: list[Path], old: bytes, new: bytes, count: int = -1) -> None:
    assert len(old) == len(new)
    assert any(old in path.read_bytes() for path in paths)
    for path in paths:
        path.write_bytes(path.read_bytes().replace(old, new, count))


def contents(config: NodeConfig) -> Contents:
    with closing(open_directory(config, Plugins())) as opened:
        state, users = opened.state, AuthState()
        users.load(*(state.scan(name) for name in (auth.BUCKET, auth.USERS_BUCKET, auth.ROLES_BUCKET)))
        stored = StoredKeys(state)
        keys = {kv.key: kv for kv in map(decode_kv, stored.key_values(b"\0", b"\0"))}
        return Contents(stored.revision, keys, {key: value[:8] for key, value in state.scan(leases.BUCKET)}, users)


def target_of(config: NodeConfig) -> NodeConfig:
    return replace(config, data_dir=config.data_dir.with_name("salvaged"), wal_dir=None)


def salvaged(config: NodeConfig, **options):
    """The report and the new contents. Checks that the source is unchanged, and that the target is sound."""
    target, before = target_of(config), digests(config.data_dir)
    shutil.rmtree(target.data_dir, ignore_errors=True)
    try:
        result = trio.run(partial(salvage, config.data_dir, target, **options))
    finally:
        assert digests(config.data_dir) == before
    assert not trio.run(check_data_dir, target).problems
    return result.report, contents(target)
