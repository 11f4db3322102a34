"""What a replica exchanges with the other members of a consensus: messages, snapshots, and at a stop its leadership.

Sits between the links (peers.py) and the member. Knows no clients and no stores.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol

import trio

from trimaran.hooks.log import Logger
from trimaran.hooks.transport import Link, LinkError
from trimaran.member.base.condition import Use
from trimaran.member.member import Member
from trimaran.member.parts.halted import HaltedOrder
from trimaran.member.parts.peer_rpc_codec import PeerRpc, decode_peer_message
from trimaran.order import Consensus, LeaderUnknown, Message, ProgressState, ProtocolError, SnapshotMeta
from trimaran.runtime.base.host import TrioHost
from trimaran.runtime.base.worker import Worker
from trimaran.runtime.cluster.join import encode_roster
from trimaran.runtime.cluster.offers import Received
from trimaran.runtime.cluster.repair_link import send_state
from trimaran.runtime.cluster.rosters import Rosters
from trimaran.runtime.cluster.snapshots import Snapshots
from trimaran.runtime.links.greeting import Greeting, GreetingResult, check_greeting
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.repair_files import write_peers
from trimaran.runtime.storage.stores import StoreWork
from trimaran.state.membership import MemberInfo, Membership
from trimaran.state.version import Version


class ExchangeOwner(Protocol):
    """The replica, as this module sees it."""

    member: Member
    log: Logger
    host: TrioHost

    @property
    def installing(self) -> bool: ...
    def page(self, path: str) -> Any: ...
    def with_turn(self, work: Callable[[], None]) -> None: ...
    def wake(self) -> None: ...
    def in_turn(self, job: Callable[[], None]) -> None: ...
    def start_soon(self, task: Callable[..., Awaitable[None]], *args: object) -> None: ...
    def removed(self, why: str) -> None: ...
    def not_understood(self, reason: str) -> None: ...
    def data_lost(self, reason: str) -> None: ...
    def log_lost(self, reason: str) -> None: ...
    def diverged(self, reason: str) -> None: ...


class Exchange:
    def __init__(
        self,
        owner: ExchangeOwner,
        consensus: Consensus,
        peers: Peers,
        store_work: StoreWork,
        worker: Worker,
    ) -> None:
        self._owner = owner
        self._member = owner.member
        self._consensus = consensus
        self._peers = peers
        self._store_work = store_work
        self._worker = worker
        self._slowness = owner.host.slowness
        self._snapshots = Snapshots(owner, consensus, peers, store_work, worker)
        self._is_halted = False
        #: By receiver: the transfer of this member's state for a repair.
        self._repairs: dict[int, trio.CancelScope] = {}
        self._rosters = Rosters(owner.member, peers, owner.log, owner.start_soon)
        self.page = owner.page
        self.with_turn = owner.with_turn
        self.removed = owner.removed
        self.not_understood = owner.not_understood
        self.data_lost = owner.data_lost
        self.log_lost = owner.log_lost
        self.diverged = owner.diverged
        peers.attach(self, owner.member.id, owner.member.cluster_id)

    # For a repair.

    def halt(self) -> None:
        """Leave the consensus. To the other members, this one is silent from now on."""
        self._is_halted = True
        self._snapshots.halt()
        self._member.replace_order(HaltedOrder(self._consensus.status()))

    def continue_with(self, consensus: Consensus) -> None:
        self._consensus, self._is_halted = consensus, False
        self._snapshots = Snapshots(self._owner, consensus, self._peers, self._store_work, self._worker)
        self._member.replace_order(consensus)

    # For the replica's turn.

    def send(self) -> None:
        """Send the member's messages and peer RPCs."""
        member, peers = self._member, self._peers
        for message in member.take_messages():
            if message.snapshot is not None:
                self._snapshots.send(message)
            else:
                if message.heartbeat and message.to in member.linked_since:
                    self._slowness.beat(message.to, trio.current_time())
                peers.send(message.to, message, urgent=not message.can_wait)
        for rpc in member.take_rpcs():
            peers.send(rpc.to, rpc)
        peers.flush()

    def follow(self, members: Membership) -> None:
        """Connect to new members, and disconnect removed ones. Record them for a repair."""
        self._rosters.follow()
        directory = self._store_work.files.directory
        if directory is not None and members:
            listed = [MemberInfo(each.id, "", each.peer_urls) for each in members.all()]
            self._worker.submit(partial(write_peers, directory, listed), self._peers_written)

    def _peers_written(self, error: Exception | None) -> None:
        if error is not None:
            self._owner.log.warning("peers_not_recorded", error=str(error), next_step="check the data directory")

    def claim(self, meta: SnapshotMeta) -> Received:
        """Return the snapshot that the consensus wants to install."""
        return self._snapshots.claim(meta)

    async def finish(self) -> None:
        """Does nothing: the next leader repeats an interrupted transfer."""

    async def hand_over(self, patience_s: float) -> None:
        """A stopping leader transfers its leadership, so that the cluster does not wait for an election timeout."""
        consensus = self._consensus
        heirs = [
            (progress.match, progress.id)
            for progress in consensus.status().progress
            if progress.id != consensus.id
            and not progress.learner
            and progress.active
            and progress.state is ProgressState.REPLICATE
        ]
        if not heirs or self._is_halted:
            return
        heir = max(heirs)[1]
        try:
            consensus.transfer_leader(heir)
        except LeaderUnknown:
            return  # the link was lost just now
        self._owner.wake()
        with trio.move_on_after(patience_s):
            # Until the next leader is known: it gets what other members have proposed here.
            while self._member.is_leader or not consensus.leader:
                await self._owner.host.wait_for_role_change()
        self._owner.log.info("leadership_handed_over", to=f"{heir:x}", done=not self._member.is_leader)

    # For the links (peers.Inbox).

    @property
    def members(self) -> Membership:
        return self._member.machine.members

    @property
    def cluster_version(self) -> Version:
        return self._member.machine.version.current

    def check_sender(self, greeting: Greeting, proved: frozenset[int] | None) -> tuple[GreetingResult, str]:
        member, version = self._member, self._member.machine.version
        leads = member.is_leader and member.machine.applied_term == member.order.term
        return check_greeting(greeting, proved, member.id, self.members, version.current, version.target, leads=leads)

    def progress(self) -> tuple[int, int]:
        return self._member.machine.applied_index, self._consensus.last_index

    def roster(self) -> bytes:
        member = self._member
        return encode_roster(self.members, self.cluster_version, member.machine.applied_index, member.order.leader)

    def decode(self, data: bytes) -> Message | PeerRpc:
        return decode_peer_message(data, self._consensus.decode)

    def deliver(self, message: Message | PeerRpc) -> None:
        if isinstance(message, PeerRpc):
            self._member.receive_rpc(message)
            return
        if self._is_halted:
            return
        if message.answers_heartbeat:
            self._slowness.answered(message.sender, trio.current_time())
        if message.snapshot is not None:
            raise ProtocolError("a snapshot must be sent over its own link")
        self._member.step(message)

    def linked(self, peer: int, up: bool) -> None:
        if up:
            self._member.link_up(peer)
        else:
            self._member.link_down(peer)
            self._slowness.forget(peer)

    async def receive_snapshot(self, link: Link, sender: int) -> None:
        if self._owner.installing or not self._member.allows(Use.STATE):
            raise LinkError(f"{link.remote}: a snapshot is being installed")
        await self._snapshots.receive(link, sender)

    async def send_state(self, link: Link, receiver: int) -> None:
        """Send the state for a repair. Cancels an earlier transfer to that member, whose link may be dead but open."""
        if receiver in self._repairs:
            self._repairs[receiver].cancel()
        with trio.CancelScope() as self._repairs[receiver]:
            await send_state(link, self._member, self._store_work, self._worker, lambda: self._owner.installing)
