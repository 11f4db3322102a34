"""Several members in a plain loop: this module delivers their messages, and may lose them.

No trio, no sockets, no disk. `settle` does all work that needs no waiting; `run` moves the clock. A snapshot is
installed by copying the sender's committed state.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from tests.kernel.member.plain import PlainCall, serve
from trimaran.api.errors import Stopped
from trimaran.api.learner_policy import LearnerPolicy
from trimaran.member.base.config import MemberConfig
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerRpc, decode_peer_message
from trimaran.raft import Config, HardState, Message, MessageKind, Raft
from trimaran.state.entry import Kind
from trimaran.state.machine import Machine
from trimaran.state.membership import MemberInfo, cluster_id, initial_members
from trimaran_memory.state import MemoryState
from trimaran_server.upkeep.corruption import CorruptionCheck
from trimaran_server.upkeep.promotion import Promoter


class PlainPeer:
    """One member of the cluster, with its store and its fake environment."""

    def __init__(self, cluster: PlainCluster, name: str, own_id: int, machine: Machine, store: MemoryState) -> None:
        self.name = name
        self.store = store
        config = cluster.config
        raft = Raft(
            Config(id=own_id, election_ticks=config.election_ticks),
            hard_state=HardState(),
            log_start=(0, 0),
            entries=(),
            conf=machine.conf_state,
            applied=machine.applied_index,
            random=cluster.random,
        )
        self.member = Member(config, raft, machine, random=cluster.random, now=cluster.now)
        self.member.host.now = lambda: cluster.now
        self.is_woken = False
        self.member.host.wake = lambda: setattr(self, "is_woken", True)
        serve(self)
        self.corruption = CorruptionCheck(self.member)
        self.corruption.start()
        Promoter(self.member).start()

    @property
    def id(self) -> int:
        return self.member.id

    def commit(self) -> None:
        if self.member.unsaved:
            batch = self.member.take_batch()
            self.store.commit(batch)
            self.member.batch_committed(batch)

    def start(self, path: str, request: Any, metadata: Mapping[str, str] | None = None) -> PlainCall:
        call = PlainCall(path, metadata or {})
        self.methods[path].start(call, request.SerializeToString())
        return call

    def stream(self, path: str, metadata: Mapping[str, str] | None = None) -> tuple[PlainCall, Any]:
        call = PlainCall(path, metadata or {})
        return call, self.methods[path].start(call)


class PlainCluster:
    """A message is lost if `lost(sender, to, message)` is True. Members in `down` do nothing at all."""

    def __init__(
        self, count: int = 3, config: MemberConfig | None = None, *, seed: int = 1, newest: bool = True
    ) -> None:
        """`newest`: the cluster is at this build's version, as if it had been running for a moment."""
        self.config = config or MemberConfig()
        self.random = random.Random(seed)
        self.now = 100.0
        self.lost: Callable[[int, int, Message | PeerRpc], bool] = lambda *_: False
        self.down: set[int] = set()
        #: Every message that was delivered: (sender, to, message).
        self.carried: list[Message | PeerRpc] = []
        self._sent: dict[int, MemoryState] = {}
        self.peers: dict[int, PlainPeer] = {}
        urls = {f"m{n}": (f"http://m{n}:2380",) for n in range(1, count + 1)}
        initial = initial_members(dict(urls), "token")
        for member in initial:
            store = MemoryState()
            machine = _loaded(store)
            machine.bootstrap(initial, cluster_id(each.id for each in initial))
            if newest:
                machine.version.begin_at_own(machine.store.batch)
            self.peers[member.id] = PlainPeer(self, member.name, member.id, machine, store)
        self._connect()
        self.run(3.0)

    # Members.

    @property
    def alive(self) -> list[PlainPeer]:
        return [peer for peer in self.peers.values() if peer.id not in self.down]

    @property
    def leader(self) -> PlainPeer:
        leaders = [peer for peer in self.alive if peer.member.is_leader]
        return max(leaders, key=lambda peer: peer.member.consensus.term)

    @property
    def followers(self) -> list[PlainPeer]:
        return [peer for peer in self.alive if peer is not self.leader]

    def named(self, name: str) -> PlainPeer:
        return next(peer for peer in self.peers.values() if peer.name == name)

    def join(self, name: str, own_id: int, policy: LearnerPolicy | None = None) -> PlainPeer:
        """Start a member that has been added; it has no data."""
        store = MemoryState()
        machine = _loaded(store)
        machine.members.cluster_id = self.leader.member.cluster_id
        peer = self.peers[own_id] = PlainPeer(self, name, own_id, machine, store)
        self._connect()
        self.run(1.0)
        info = MemberInfo(own_id, name, (), (f"http://{name}:2379",), policy=policy or LearnerPolicy())
        self.publish(peer, info)
        return peer

    def publish(self, peer: PlainPeer, info: MemberInfo) -> None:
        peer.member.propose(Kind.PUBLISH, info.message().SerializeToString(), lambda _: None)
        self.settle()

    def stop(self, peer: PlainPeer) -> None:
        """Stop the member; the others see their links to it break."""
        self.down.add(peer.id)
        peer.member.stop(Stopped())
        for other in self.alive:
            other.member.link_down(peer.id)

    def _connect(self) -> None:
        for one in self.alive:
            for other in self.alive:
                if one is not other and other.id not in one.member.linked_since:
                    one.member.link_up(other.id)

    # The loop.

    def settle(self) -> None:
        busy = True
        while busy:
            busy = False
            for peer in self.alive:
                busy |= self._turn(peer)

    def _turn(self, peer: PlainPeer) -> bool:
        member, peer.is_woken = peer.member, False
        member.pump()
        write = member.take_log_write()
        busy = write is not None
        if write is not None:
            if write.snapshot is not None:
                self._install(peer)
            member.log_written(write)
            member.pump()
        outgoing: list[Message | PeerRpc] = [*member.take_messages(), *member.take_rpcs()]
        for message in outgoing:
            busy = True
            self._carry(peer, message)
        peer.commit()
        return member.background() or busy or member.consensus.has_ready() or peer.is_woken

    def _carry(self, peer: PlainPeer, message: Message | PeerRpc) -> None:
        to = self.peers.get(message.to)
        snapshot = isinstance(message, Message) and message.kind is MessageKind.SNAPSHOT
        dropped = to is None or to.id in self.down or self.lost(peer.id, message.to, message)
        if snapshot and isinstance(message, Message):
            if not dropped and to is not None:
                peer.commit()
                meta = peer.member.consensus.snapshot_meta()
                self._sent[to.id] = peer.store
                message = Message(
                    MessageKind.SNAPSHOT, to=message.to, sender=message.sender, term=message.term, snapshot=meta
                )
            peer.member.consensus.report_snapshot(message.to, ok=not dropped)
        if dropped or to is None:
            return
        self.carried.append(message)
        again = decode_peer_message(message.encode(), Message.decode)
        if isinstance(again, PeerRpc):
            to.member.receive_rpc(again)
        else:
            to.member.step(again)

    def _install(self, peer: PlainPeer) -> None:
        source = self._sent[peer.id].snapshot()
        buckets = {name: list(source.scan(name)) for name in source.buckets()}
        peer.store.install(buckets, list(source.revisions()))
        peer.member.adopt(_loaded(peer.store))

    def run(self, seconds: float) -> None:
        """Move the clock forward, one heartbeat at a time."""
        for _ in range(round(seconds / self.config.heartbeat_s)):
            self.now += self.config.heartbeat_s
            for peer in self.alive:
                peer.member.tick(self.now)
            self.settle()

    # Calls.

    def call(self, peer: PlainPeer, path: str, request: Any) -> Any:
        call = peer.start(path, request)
        self.finish([call])
        return call.answer

    def fails(self, peer: PlainPeer, path: str, request: Any) -> tuple[int, str]:
        call = peer.start(path, request)
        self.finish([call])
        assert call.status is not None
        assert call.status[0] != 0, f"{path} succeeded"
        return call.status

    def finish(self, calls: Iterable[PlainCall], within_s: float = 20.0) -> None:
        """Move the clock forward until every call has ended."""
        self.settle()
        for _ in range(round(within_s / self.config.heartbeat_s)):
            if all(call.status is not None for call in calls):
                return
            self.run(self.config.heartbeat_s)
        assert all(call.status is not None for call in calls), "a call was never answered"


def _loaded(store: MemoryState) -> Machine:
    machine = Machine(store)
    for _ in machine.load_slices():
        pass
    return machine
