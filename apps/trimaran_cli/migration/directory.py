"""Moves a running etcd or trimaran cluster into a new data directory, and stops its writes only for a short time.

The steps: a snapshot is restored; a watch from there on writes every revision to the directory; writes are stopped when
this is nearly up to date; the rest and the leases follow; both sides' hash over all keys and revisions is compared.
Only then is the directory renamed into place. trimaran_tools.catch_up knows its content. The source is changed only by
the fence (fence.py), which is removed if the migration fails.
Invariants: `data_dir` appears under its name complete, durable and equal to the source, or not at all. Writes are
stopped only from `stop_writes` on; this time is measured. Changes of users and roles during the migration cannot be
followed; they are noticed (changed passwords only from etcd 3.5 on) and end it with an error. So does a compaction of
revisions that were not followed yet.
Source: etcd server/etcdserver/apply/uber_apply.go, corrupt.go (what the alarm rejects), api/v3rpc/maintenance.go
(HashKV).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar, Unpack

import anyio
import anyio.to_thread
import trio

from trimaran.api import errors
from trimaran.failures import failures_of
from trimaran.hooks.loader import Plugins
from trimaran.node import NodeConfig, checked_initial_cluster, encrypting_wrappers
from trimaran_cipher.cipher import new_key
from trimaran_cipher.files import StreamEncoder
from trimaran_cli.migration.cutover import Follower, MigrationProgress
from trimaran_cli.migration.fence import MigrationFailed, WriteFreeze, check_no_fence
from trimaran_client.calls.watching import Watch
from trimaran_client.client import Client
from trimaran_client.data.requests import Get
from trimaran_client.data.values import Event, EventKind, StoreReplaced, WatchCompacted
from trimaran_client.recipes.snapshot import PlaintextRefused, require_unencrypted, save_snapshot
from trimaran_host.embedded.trio_node import NodeSettings, make_config
from trimaran_tools.catch_up import CatchUpDirectory, CatchUpError, Change
from trimaran_tools.new_directory import NewDirectory
from trimaran_tools.restore import restore_state, snapshot_source

T = TypeVar("T")
#: For each lease: (granted, remaining) seconds.
Leases = Mapping[int, tuple[int, int]]

#: When the leader changes, etcd renews each lease for its full time, unless it is longer than this and was
#: checkpointed. We do the same, so that clients have time to find the new server.
WHOLE_LEASE_S = 300
#: The source reads its whole history for the hash, which takes a few seconds per million records.
HASH_TIMEOUT_S = 120.0
#: The number of leases requested concurrently.
_CONCURRENT_LEASES = 32


@dataclass(frozen=True, slots=True)
class Migrated:
    """The result of a migration. `hash` is the HashKV of both sides.

    `writes_stopped_s` ends with the migration; the start of the new member is extra.
    """

    data_dir: Path
    revision: int
    keys: int
    leases: int
    hash: int
    compact_revision: int
    followed_revisions: int
    writes_stopped_s: float


async def migrate(
    source: Client,
    *,
    stop_writes: Callable[[], Awaitable[object]] | None = None,
    endpoint: str | None = None,
    progress: MigrationProgress | None = None,
    plugins: Plugins | None = None,
    plaintext: bool = False,
    **settings: Unpack[NodeSettings],
) -> Migrated:
    """Create `data_dir` from a running store, with all uncompacted revisions, leases, users, roles and alarms.

    `settings` are those for opening the new node. `stop_writes` is awaited when the copy is nearly up to date, and must
    return after all writes have stopped; with None, the fence is set, and stays. `endpoint` is the member for the
    snapshot and the hash, by default the first one. With auth enabled, the client must be root. Raises MigrationFailed,
    RestoreError, StorageError, PluginError, ConfigError, ApiError, OSError, or the errors of `stop_writes`. After an
    error or a cancellation, there is no directory, and a fence set by this function is removed.

    An encrypted source needs a wrapper that encrypts the new directory, or `plaintext=True`.
    """
    config = make_config(settings)
    await checked_initial_cluster(config)
    if endpoint is None and source.backend.endpoints:
        endpoint = source.backend.endpoints[0]
    if not plaintext and not encrypting_wrappers(config, plugins or Plugins()):
        await _require_plain_source(source, endpoint)
    new = await _in_thread(NewDirectory, config.data_dir, "migrate", config.wal_dir)
    try:
        moving = _Migration(source, endpoint, progress or MigrationProgress(), plugins or Plugins())
        return await moving.run(replace(config, data_dir=new.folder / "data"), new, stop_writes)
    except StoreReplaced as error:
        raise MigrationFailed("the source was restored or replaced during the migration: start over") from error
    except WatchCompacted as error:
        raise MigrationFailed(
            f"the source compacted revisions up to {error.compact_revision} before they were copied: pause its "
            "compactions during the migration (auto-compaction, a Kubernetes API server's), and start over"
        ) from error
    except CatchUpError as error:
        raise _inconsistent(error) from error
    finally:
        with anyio.CancelScope(shield=True):
            await _in_thread(new.close)


async def _require_plain_source(source: Client, endpoint: str | None) -> None:
    try:
        await require_unencrypted(source, endpoint)
    except PlaintextRefused as error:
        raise MigrationFailed(
            f"{error.reason}, but its data would be stored in clear text: pass --wrappers encrypted "
            "--plugin-option wrapper.encrypted.key_file=FILE, or --plaintext"
        ) from error


def _inconsistent(error: CatchUpError) -> MigrationFailed:
    return MigrationFailed(f"the source's changes are inconsistent: {error}")


async def _in_thread(work: Callable[..., T], *args: Any) -> T:
    return await anyio.to_thread.run_sync(partial(work, *args))


class _Settled(NamedTuple):
    """The final state, which is the same on both sides."""

    leases: int
    hash: int
    compact_revision: int


class _Migration:
    def __init__(self, source: Client, endpoint: str | None, progress: MigrationProgress, plugins: Plugins) -> None:
        self._source = source
        self._endpoint = endpoint
        self._progress = progress
        self._plugins = plugins

    async def run(
        self, config: NodeConfig, new: NewDirectory, stop_writes: Callable[[], Awaitable[object]] | None
    ) -> Migrated:
        users = await self._users()
        await check_no_fence(self._source)
        await self._restore(config)
        directory = await _in_thread(CatchUpDirectory, config, self._plugins)
        began = directory.revision
        async with WriteFreeze(self._source, self._endpoint, stop_writes) as stopping:
            try:
                settled = await self._follow(directory, stopping, users)
                await _in_thread(directory.bind_identity)
            finally:
                with anyio.CancelScope(shield=True):
                    await _in_thread(directory.close)
            with anyio.CancelScope(shield=True):
                await _in_thread(new.put_in_place, config.data_dir)
        self._progress.stage = "done"
        return Migrated(
            data_dir=new.target,
            revision=directory.revision,
            keys=directory.keys,
            leases=settled.leases,
            hash=settled.hash,
            compact_revision=settled.compact_revision,
            followed_revisions=directory.revision - began,
            writes_stopped_s=anyio.current_time() - stopping.since,
        )

    async def _restore(self, config: NodeConfig) -> None:
        saved = config.data_dir.parent / "snapshot.db"
        self._progress.stage = "snapshot"
        # A wrapper may be there to keep plaintext off this disk, so the file gets a key that exists only in memory.
        key = new_key() if config.wrappers else None
        encoder = None if key is None else StreamEncoder(key)
        # `migrate` has already refused an encrypted source without --plaintext or an encrypting wrapper.
        await save_snapshot(
            self._source,
            saved,
            endpoint=self._endpoint,
            progress=self._progress.snapshot,
            encoder=encoder,
            plaintext=True,
        )
        self._progress.stage = "restore"
        with anyio.CancelScope(
            shield=True
        ):  # otherwise a thread could still write into a directory that is being deleted
            source = snapshot_source(saved, key)._replace(loses_nothing=True)
            await _in_thread(trio.run, partial(restore_state, source, config, plugins=self._plugins))
        await _in_thread(saved.unlink)

    async def _follow(self, directory: CatchUpDirectory, stopping: WriteFreeze, users: object) -> _Settled:
        async with self._source.watch_prefix("", start_revision=directory.revision + 1) as watch:
            follower = _Follower(self._source, self._endpoint, watch, directory, self._progress)
            await follower.follow()
            leases = await self._leases({})
            return await follower.finish(stopping.stop, lambda: self._settle(directory, leases, users))

    async def _settle(self, directory: CatchUpDirectory, known: Leases, users: object) -> _Settled:
        """Write the leases, and verify that both sides are equal."""
        leases = await self._leases(known)
        hashing = self._source.using(timeout_s=HASH_TIMEOUT_S).maintenance
        theirs = await hashing.hash_kv(0, self._endpoint)
        try:
            ours = await _in_thread(directory.settle, leases, theirs.compact_revision)
        except CatchUpError as error:
            raise _inconsistent(error) from error
        if (ours.hash, ours.compact_revision) != (theirs.hash, theirs.compact_revision):
            raise MigrationFailed(
                f"at revision {directory.revision} the source's hash is {theirs.hash} (compacted at "
                f"{theirs.compact_revision}), but the copy's hash is {ours.hash} ({ours.compact_revision}): start "
                "over, and check whether the source's members agree (etcdctl endpoint hashkv --cluster)"
            )
        if await self._users() != users:
            raise MigrationFailed(
                "users, roles or permissions changed on the source during the migration: "
                "start over, and do not change them while it runs"
            )
        return _Settled(len(leases), ours.hash, ours.compact_revision)

    async def _leases(self, known: Leases) -> Leases:
        """All leases. Known ones are not requested again, to save time while writes are stopped."""
        found: dict[int, tuple[int, int]] = {}
        limit = anyio.CapacityLimiter(_CONCURRENT_LEASES)

        async def ask(lease: int) -> None:
            async with limit:
                told = await self._source.lease_time_to_live(lease)
            if told.exists:
                long = told.granted_ttl_s > WHOLE_LEASE_S
                # A new leader adds the election timeout to each lease, and so may report more than was granted.
                found[lease] = told.granted_ttl_s, min(max(1, told.ttl_s), told.granted_ttl_s) if long else 0

        try:
            async with anyio.create_task_group() as group:
                for lease in await self._source.leases():
                    if lease in known:
                        found[lease] = known[lease]
                    else:
                        group.start_soon(ask, lease)
        except BaseExceptionGroup as failed:
            raise failures_of(failed)[0] from failed
        return found

    async def _users(self) -> object:
        """A value that changes with users, roles or permissions: the auth revision, or before 3.5 all of them."""
        auth = self._source.auth
        try:
            status = await auth.status()
        except errors.StatusError as error:
            if error.code != errors.StatusCode.UNIMPLEMENTED:
                raise
            users = {name: await auth.user_get(name) for name in await auth.user_list()}
            return users, {role: await auth.role_get(role) for role in await auth.role_list()}
        return status


class _Follower(Follower):
    def __init__(
        self,
        source: Client,
        endpoint: str | None,
        watch: Watch,
        directory: CatchUpDirectory,
        progress: MigrationProgress,
    ) -> None:
        self._source = source
        self._endpoint = endpoint
        self._watch = watch
        self._directory = directory
        self.progress = progress
        progress.revision = directory.revision

    async def newest(self) -> int:
        """The current revision, read from the member that is used for the hash, so that this member has it."""
        found = await self._source.backend.do(Get("\0", count_only=True), endpoint=self._endpoint)
        return found.revision

    async def step(self) -> None:
        batch = await self._watch.next_batch()
        if batch.events:
            with anyio.CancelScope(shield=True):  # events taken from the watch must be written
                await _in_thread(self._directory.append, _changes(batch.events))
            self.progress.revision = self._directory.revision


def _changes(events: Iterable[Event]) -> list[Change]:
    return [
        Change(
            event.kv.mod_revision,
            event.kv.key,
            event.kv.value if event.kind is EventKind.PUT else None,
            event.kv.create_revision,
            event.kv.version,
            event.kv.lease,
        )
        for event in events
    ]
