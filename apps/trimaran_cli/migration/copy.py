"""Copies a running store into another running store, which must be empty, and stops writes only for a short time.

The steps: a mirror (recipes/mirror.py) until the copy is nearly up to date, a write freeze, the remaining changes, and
a comparison of every key and value. A mirror does not copy revisions, versions, history, users and roles. Keys with a
lease lose it; these are counted. directory.py, which creates a data directory, keeps all of this.
Source: etcd etcdctl make-mirror (behaviour).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NoReturn

import anyio

from trimaran_cli.ctl.clear_text import refusal_of_copy
from trimaran_cli.migration.cutover import Follower, MigrationProgress
from trimaran_cli.migration.fence import MigrationFailed, WriteFreeze, check_no_fence
from trimaran_client.calls.scanning import Scan
from trimaran_client.client import Client
from trimaran_client.data.values import KeyValue
from trimaran_client.recipes.mirror import Copy
from trimaran_client.recipes.snapshot import PlaintextRefused, require_unencrypted


@dataclass(frozen=True, slots=True)
class Copied:
    """`revision` is the source's at the end. `leased_keys` counts keys that had a lease and now have none."""

    revision: int
    keys: int
    leased_keys: int
    writes_stopped_s: float


async def migrate_into(
    source: Client,
    destination: Client,
    *,
    stop_writes: Callable[[], Awaitable[object]] | None = None,
    endpoint: str | None = None,
    progress: MigrationProgress | None = None,
    plaintext: bool = False,
) -> Copied:
    """Copy all keys of `source` into the empty `destination`.

    `stop_writes` and `endpoint` are the same as for `migrate`. Raises MigrationFailed, WatchCompacted, ApiError or the
    errors of `stop_writes`. After an error or a cancellation, a fence set by this function is removed, and the
    destination has some of the keys.

    An encrypted source needs a destination whose members are all encrypted, or `plaintext=True`.
    """
    if (await destination.get_prefix("", count_only=True)).count:
        raise MigrationFailed("the destination already has keys: choose an empty one, or use a mirror (make-mirror)")
    await check_no_fence(source)
    if not plaintext:
        await _refuse_clear_text(source, destination, endpoint)
    progress = progress or MigrationProgress()
    async with WriteFreeze(source, endpoint, stop_writes) as stopping, Copy(source, destination) as copy:
        following = _Following(source, copy, progress)
        await following.follow()
        moved = await following.finish(
            stopping.stop, lambda: _compare(source.scan("", revision=progress.revision), destination.scan(""))
        )
    progress.stage = "done"
    return Copied(progress.revision, *moved, anyio.current_time() - stopping.since)


async def _refuse_clear_text(source: Client, destination: Client, endpoint: str | None) -> None:
    try:
        await require_unencrypted(source, endpoint)
    except PlaintextRefused as error:
        if refusal := await refusal_of_copy(error.reason, destination):
            raise MigrationFailed(refusal) from error


async def _compare(theirs: Scan, ours: Scan) -> tuple[int, int]:
    """Returns the number of keys, and the number of keys with a lease."""
    keys = leased = 0
    async for kv in theirs:
        found = await anext(ours, None)
        if found is None or (found.key, found.value) != (kv.key, kv.value):
            _differ(kv, found)
        keys += 1
        leased += kv.lease != 0
    extra = await anext(ours, None)
    if extra is not None:
        _differ(None, extra)
    return keys, leased


def _differ(theirs: KeyValue | None, ours: KeyValue | None) -> NoReturn:
    raise MigrationFailed(
        f"the source has {_shown(theirs)} where the destination has {_shown(ours)}. "
        "Check that no other client writes to the destination, empty it, and start over"
    )


def _shown(kv: KeyValue | None) -> str:
    return "no key" if kv is None else f"{kv.key!r} with a value of {len(kv.value)} bytes"


class _Following(Follower):
    def __init__(self, source: Client, copy: Copy, progress: MigrationProgress) -> None:
        self._source = source
        self._copy = copy
        self.progress = progress

    async def newest(self) -> int:
        return (await self._source.get_range("\0", "\1", count_only=True)).revision

    async def step(self) -> None:
        self.progress.revision = (await anext(self._copy)).revision
