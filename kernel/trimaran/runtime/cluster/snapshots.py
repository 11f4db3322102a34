"""Snapshots between members: those sent to members that lag far behind, and the one being received.

Owns when a snapshot is taken, and the tasks that stream it. transfer.py defines the stream, offers.py handles a
received snapshot, and persistence.py installs it.
Invariants: a snapshot contains everything applied when it is taken; one is received at a time, the one that began last.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

import trio

from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.hooks.transport import Link, LinkError
from trimaran.member.member import Member
from trimaran.order import Consensus, Message, ProtocolError, SnapshotMeta
from trimaran.runtime.base.worker import Worker
from trimaran.runtime.cluster import transfer
from trimaran.runtime.cluster.offers import Offers, Received
from trimaran.runtime.links.greeting import OutdatedError, Purpose, RemovedError
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.spool import SpooledSnapshot
from trimaran.runtime.storage.stores import StoreWork
from trimaran.state.dump import DumpError


class SnapshotsOwner(Protocol):
    """The replica, as this module sees it."""

    member: Member
    log: Logger

    def in_turn(self, job: Callable[[], None]) -> None: ...
    def start_soon(self, task: Callable[..., Awaitable[None]], *args: object) -> None: ...
    def removed(self, why: str) -> None: ...
    def not_understood(self, reason: str) -> None: ...


class Snapshots:
    def __init__(
        self,
        owner: SnapshotsOwner,
        consensus: Consensus,
        peers: Peers,
        store_work: StoreWork,
        worker: Worker,
    ) -> None:
        self._owner = owner
        self._consensus = consensus
        self._peers = peers
        self._store_work = store_work
        self._worker = worker
        self._receiving: trio.CancelScope | None = None
        #: By receiver, the announcement of the attempt whose result the consensus waits for.
        self._latest: dict[int, Message] = {}
        self._is_halted = False
        self._offers = Offers(consensus, owner.member.step)

    def halt(self) -> None:
        """The member leaves its consensus: receive nothing more for it."""
        self._is_halted = True
        self._offers.discard()
        if self._receiving is not None:
            self._receiving.cancel()

    # To another member.

    def send(self, message: Message) -> None:
        """Send the current state to the receiver of `message`. It may be newer than what was asked for, which is better."""
        announced = self._latest[message.to] = self._consensus.announcement(message)
        self._store_work.peer_snapshot(partial(self._taken, announced))

    def _taken(self, announced: Message, result: SpooledSnapshot | Exception) -> None:
        if isinstance(result, Exception):
            self._owner.log.warning("snapshot_failed", peer=f"{announced.to:x}", error=str(result))
            self._report(announced, ok=False)
        else:
            self._owner.start_soon(self._stream, announced, result)

    def _report(self, announced: Message, *, ok: bool) -> None:
        """After a failure, the next attempt waits: each costs a copy of the state."""
        member = self._owner.member

        def report() -> None:
            # An outdated transfer must not end a later attempt, or the attempts would interrupt each other forever.
            if self._latest.get(announced.to) is announced:
                del self._latest[announced.to]
                self._consensus.report_snapshot(announced.to, ok=ok)

        if ok:
            self._owner.in_turn(report)
        else:
            member.timers.call_after(member.config.election_s, report)

    async def _stream(self, announced: Message, snapshot: SpooledSnapshot) -> None:
        log, began, ok, peer = self._owner.log, trio.current_time(), False, f"{announced.to:x}"
        assert announced.snapshot is not None
        metrics = self._peers.metrics_for(announced.to).snapshots_out
        metrics.begun()
        log.info("snapshot_begun", peer=peer, index=announced.snapshot.index, bytes=snapshot.size)
        try:
            link = await self._peers.dial_member(announced.to, Purpose.SNAPSHOT)
            try:
                await transfer.send_snapshot(link, announced, snapshot, self._worker)
                ok = True
            finally:
                with trio.CancelScope(shield=True):
                    await link.aclose()
        except (LinkError, StorageError, OSError) as error:
            log.warning("snapshot_not_sent", peer=peer, reason=str(error))
        except RemovedError as error:
            self._owner.removed(str(error))
        except OutdatedError as error:
            self._owner.not_understood(str(error))
        finally:
            snapshot.close()
            metrics.ended(trio.current_time() - began, ok=ok)
            self._report(announced, ok=ok)
        if ok:
            log.info("snapshot_sent", peer=peer, seconds=round(trio.current_time() - began, 3))

    # From another member.

    async def receive(self, link: Link, sender: int) -> None:
        """Receive the snapshot that `sender` streams over `link`, and offer it to the consensus in the next turn.

        It replaces a transfer in progress, whose sender may be gone without having closed its link. Raises LinkError.
        """
        if self._receiving is not None:
            self._receiving.cancel()
        metrics, began, ok = self._peers.metrics_for(sender).snapshots_in, trio.current_time(), False
        metrics.begun()
        try:
            with trio.CancelScope() as self._receiving:
                await self._receive(link, sender)
                ok = True
                await transfer.acknowledge(link)
        except (StorageError, DumpError, OSError) as error:
            self._owner.log.warning("snapshot_refused", reason=str(error))
            raise LinkError(f"{link.remote}: the snapshot cannot be stored here: {error}") from error
        finally:
            metrics.ended(trio.current_time() - began, ok=ok)

    async def _receive(self, link: Link, sender: int) -> None:
        owner, files = self._owner, self._store_work.files
        received = await transfer.receive_snapshot(link, self._consensus.decode, files, self._worker)
        try:
            if (received.message.sender, received.message.to) != (sender, owner.member.id):
                raise LinkError(f"{link.remote}: the snapshot's sender or receiver does not match the link")
            if received.file.is_space_short():  # the store holds a second copy until it has grown to the new size
                await self._store_work.check_installation(
                    received.file, received.size_bytes - owner.member.stored_bytes
                )
        except BaseException:
            received.close()
            raise
        owner.log.info("snapshot_received", peer=f"{sender:x}", index=received.meta.index, bytes=received.size_bytes)
        owner.in_turn(partial(self._offer, received))

    def _offer(self, received: transfer.ReceivedSnapshot) -> None:
        if self._is_halted:
            received.close()
            return
        try:
            self._offers.offer(received)
        except ProtocolError as error:
            self._owner.log.warning("snapshot_refused", reason=str(error))

    def claim(self, meta: SnapshotMeta) -> Received:
        """Return the snapshot that the consensus wants to install. The caller must close it."""
        return self._offers.claim(meta)
