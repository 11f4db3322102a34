"""The mechanism that replaces a member's damaged state by another member's. repair_policy.py has the policy.

Only the state is replaced. The log stays, and with it the member's votes and every entry that it has acknowledged, so to
Raft a repair is a restart. The new state must reach the start of that log: then no write exists only in the old one.
A damaged or outdated log is never repaired, because it may have been part of the only quorum for an entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from trimaran.hooks.log import QuietLog
from trimaran.hooks.storage import LogContents, StorageCorruptError, StorageError
from trimaran.hooks.transport import LinkError
from trimaran.order import SnapshotMeta
from trimaran.runtime.cluster.damage import peer_urls
from trimaran.runtime.cluster.join import ask_each_member
from trimaran.runtime.cluster.repair_link import fetch_state
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.failure import SPLIT_ADVICE
from trimaran.runtime.storage.identity import REPLACE_ADVICE, Identity
from trimaran.runtime.storage.install import holds, read_state
from trimaran.runtime.storage.repair_files import has_repair_begun, mark_repairing, read_peers
from trimaran.runtime.storage.spool import IncomingFile, Spool
from trimaran.state import meta
from trimaran.state.dump import DumpError
from trimaran.state.membership import CLUSTER_ID_KEY, MemberInfo


class FetchedState(NamedTuple):
    meta: SnapshotMeta
    file: IncomingFile


class Repair:
    """One repair of a member of a consensus. Nothing else may use its stores meanwhile. Methods raise StorageError.

    `members` are those of a running member, which has applied the entries up to `applied`. Without them, it is starting.
    """

    def __init__(
        self,
        resources: Resources,
        own: Identity,
        contents: LogContents,
        members: Sequence[MemberInfo] | None = None,
        applied: int = 0,
    ) -> None:
        self.own = own
        self._resources = resources
        self._stores = resources.stores
        self._path = resources.config.data_dir
        self._contents = contents
        self._last = contents.start_index + len(contents.entries)
        self._is_running = members is not None
        self._members = read_peers(self._path) if members is None else members
        self._applied = applied

    async def is_intact(self) -> bool:
        """Whether the member's own state, opened again, matches all its checksums, its cluster and its log."""
        return await self._stores.state_worker.run(self._is_intact)

    def _is_intact(self) -> bool:
        stores = self._stores
        try:
            stores.reopen_state(lambda _files: None)
            state = stores.checked
            if state is None:
                return False
            state.verify()
            stored = dict(state.scan(meta.BUCKET))
        except (StorageError, OSError) as error:
            stores.distrust(error)
            return False
        applied = meta.decode_applied(stored.get(meta.APPLIED_KEY, meta.encode_applied(0, 0)))
        is_own = stored.get(CLUSTER_ID_KEY) == self.own.cluster.to_bytes(8)
        return state.has_checksums and is_own and holds(self._contents, *applied)

    async def begin(self, reason: str, prepare: Callable[[], None]) -> None:
        """Mark the repair as begun, so that a restart continues it. `prepare` may block; such a restart skips it."""
        if not self._contents.hard_state.term or self._last < self._applied:
            raise StorageCorruptError(f"{reason}, and the log has lost entries too: {REPLACE_ADVICE}")
        if self._stores.data_dir is not None and not has_repair_begun(self._path):
            await self._stores.state_worker.run(prepare)
            await self._stores.state_worker.run(partial(mark_repairing, self._path, reason))

    async def sources(self) -> list[int]:
        """The other members. A running member keeps track of them automatically."""
        peers = self._resources.peers
        if not self._is_running:
            peers.attach_to(self.own.member, self.own.cluster, self._members or ())
            urls = peer_urls(self._resources.config, self.own.member, self._members)
            rosters = await ask_each_member(peers, urls, peers.timeout_s, QuietLog())
            reported = [each for roster in rosters if roster.cluster == self.own.cluster for each in roster.members]
            self._members = list({each.id: each for each in (*(self._members or ()), *reported)}.values()) or None
            peers.attach_to(self.own.member, self.own.cluster, self._members or ())
        return [each.id for each in peers.members if each.id != self.own.member]

    async def fetch(self, source: int, silence_s: float) -> FetchedState:
        """Fetch another member's state.

        Also raises LinkError, RemovedError, OutdatedError; NoSpaceError or OSError if the state cannot be stored.
        """
        stores, contents = self._stores, self._contents
        link, witnessed = await self._resources.peers.dial_for_repair(source)
        try:
            if witnessed > self._last:
                reason = (
                    f"this member has lost log entries: {source:x} saw it apply {witnessed}, but it has {self._last}"
                )
                raise StorageCorruptError(f"{reason}: {REPLACE_ADVICE}")
            spool = Spool(None if stores.data_dir is None else self._path, stores.wrappers, self._resources.host.system)
            snapshot, file = await fetch_state(link, contents.start_index, silence_s, spool, stores.snapshot_worker)
        finally:
            with trio.CancelScope(shield=True):
                await link.aclose()
        if snapshot.index < contents.start_index:
            file.close()
            raise LinkError(f"{link.remote} sent the state as of entry {snapshot.index}, which this log does not reach")
        if snapshot.index <= max(contents.hard_state.commit, contents.start_index) and not holds(
            contents, *snapshot[:2]
        ):
            file.close()
            raise StorageCorruptError(
                f"this member and {source:x} have diverged at entry {snapshot.index}: {SPLIT_ADVICE}"
            )
        return FetchedState(snapshot, file)

    async def replace(
        self,
        fetched: FetchedState | None,
        dispose: Callable[[Sequence[Path]], None],
        make_space: Callable[[int | None], None],
    ) -> None:
        """Replace the state durably; None leaves it empty. `dispose` must move or delete the old files, and may block.

        `make_space` then gets the store's estimate, if there is one. If it raises NoSpaceError, the state is left empty.
        """
        await self._stores.state_worker.run(partial(self._replace, fetched, dispose, make_space))

    def _reopen(self, dispose: Callable[[Sequence[Path]], None]) -> None:
        try:
            self._stores.reopen_state(dispose)
        except StorageCorruptError as error:
            if (openers := self._stores.openers) is None or openers.state_files:
                raise
            raise StorageCorruptError(
                f"{error}. The storage backend {openers.state_backend!r} declares no state_files, so the repair cannot "
                "remove its damaged state: move that away yourself, and start the member again"
            ) from error

    def _replace(
        self,
        fetched: FetchedState | None,
        dispose: Callable[[Sequence[Path]], None],
        make_space: Callable[[int | None], None],
    ) -> None:
        try:
            if fetched is not None:
                with fetched.file.preview() as reader:
                    pairs, _ = read_state(fetched.meta, reader)
                applied = dict(pairs[meta.BUCKET]).get(meta.APPLIED_KEY, meta.encode_applied(0, 0))
                if meta.decode_applied(applied) != fetched.meta[:2]:
                    raise DumpError(f"the snapshot is not of entry {fetched.meta.index}: its sender is faulty")
            self._reopen(dispose)
            file = fetched.file if fetched else None
            make_space(file.bytes_to_install(self._stores.state) if file and file.is_space_short() else None)
            pairs, revisions = ({}, ()) if fetched is None else read_state(fetched.meta, fetched.file)
            self._stores.state.install(pairs, revisions)
        except (DumpError, OSError) as error:
            raise StorageError(f"the state in {self._path} cannot be replaced: {error}") from error
        finally:
            if fetched is not None:
                fetched.file.close()
