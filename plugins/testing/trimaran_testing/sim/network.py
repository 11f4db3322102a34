"""The network between members: messages arrive later, are lost or duplicated, or change their order.

Knows which links are cut, and what the ends of a link notice of it. Messages of one turn from one member to another
travel together, as on a connection. A link normally keeps the order; a fault can change that. Proposals and RPCs are
never duplicated, because transports promise this.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Final

from trimaran import raft
from trimaran.member.peer_rpc import PeerRpc
from trimaran.order import Message
from trimaran_testing.sim.loop import between

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

_NEVER = -1
#: More than the number of members.
_SLOTS: Final = 64
#: For the digest of all transported messages, a polynomial hash that fits into a machine word.
_DIGEST_FACTOR: Final = 1_000_003
_DIGEST_PRIME: Final = (1 << 31) - 1
#: The time until a connection breaks: soon if the process has died, late if the network loses everything.
_RESET_US = (500, 30_000)
_SILENCE_US = (300_000, 2_500_000)
_CONNECT_US = (1_000, 150_000)


class Network:
    """Faults, in messages per thousand: `loss`, `twice`, `disorder`. `extra_us`: the maximum additional delay."""

    def __init__(self, world: World, random: Random) -> None:
        self._world = world
        self._random = random
        self.loss = self.twice = self.disorder = 0
        self.extra_us = 0
        self.snapshots_break = False
        self.digest = 0
        """The digest of all transported messages and their times."""
        self._cut: dict[tuple[int, int], int] = {}
        self._was_cut_us: dict[tuple[int, int], int] = {}
        self._arrives_us: dict[tuple[int, int], int] = {}

    def delay_us(self) -> int:
        return between(self._random, self._world.weather.latency_us)

    # Links.

    def cut(self, sender: int, to: int) -> None:
        """Stop all messages in this direction. Several cuts add up; each must be repaired separately."""
        self._cut[sender, to] = self._cut.get((sender, to), 0) + 1
        self._was_cut_us[sender, to] = self._world.loop.now_us
        self._notice(sender, to, _SILENCE_US)

    def repair(self, sender: int, to: int) -> None:
        self._cut[sender, to] = max(0, self._cut.get((sender, to), 0) - 1)
        self._notice(sender, to, _CONNECT_US)

    def heal(self) -> None:
        self.loss = self.twice = self.disorder = self.extra_us = 0
        self.snapshots_break = False
        pairs = [pair for pair, cuts in self._cut.items() if cuts]
        self._cut.clear()
        for sender, to in pairs:
            self._notice(sender, to, _CONNECT_US)

    def is_cut(self, sender: int, to: int) -> bool:
        return bool(self._cut and self._cut.get((sender, to)))

    def up(self, host: Host) -> None:
        """A member has started: connect it, where links are not cut."""
        for other in self._world.hosts.values():
            if other is not host:
                self._notice(host.id, other.id, _CONNECT_US)
                self._notice(other.id, host.id, _CONNECT_US)

    def down(self, host: Host) -> None:
        for other in self._world.hosts.values():
            if other is not host:
                self._notice(other.id, host.id, _RESET_US)

    def _notice(self, sender: int, to: int, within_us: tuple[int, int]) -> None:
        self._world.loop.after(self._random.randint(*within_us), self._look, sender, to)

    def _look(self, sender: int, to: int) -> None:
        """`sender` notices the present state of its link to `to`."""
        host, other = self._world.hosts[sender], self._world.hosts[to]
        if host.alive:
            host.enter(host.life, host.link, to, other.alive and not self.is_cut(sender, to))

    # Messages.

    def send(self, host: Host, to: int, batch: list[Message | PeerRpc]) -> None:
        sender, world, random = host.id, self._world, self._random
        if self._cut and self._cut.get((sender, to)):
            return
        if self.loss:
            batch = [message for message in batch if random.randrange(1000) >= self.loss]
            if not batch:
                return
        arrives_us = world.loop.now_us + self.delay_us()
        if self.extra_us:
            arrives_us += random.randrange(self.extra_us)
        if not self.disorder or random.randrange(1000) >= self.disorder:
            arrives_us = max(arrives_us, self._arrives_us.get((sender, to), 0))
            self._arrives_us[sender, to] = arrives_us
        world.loop.at(arrives_us, self._arrive, host, host.incarnation, to, batch)
        if self.twice and random.randrange(1000) < self.twice:
            again = [
                each for each in batch if isinstance(each, raft.Message) and each.kind is not raft.MessageKind.PROPOSE
            ]
            if again:
                world.loop.at(arrives_us + random.randrange(300_000), self._arrive, host, host.incarnation, to, again)

    def _arrive(self, host: Host, incarnation: int, to: int, batch: list[Message | PeerRpc]) -> None:
        world = self._world
        other = world.hosts.get(to)
        if other is None or not other.alive or (self._cut and self._cut.get((host.id, to))):
            return
        carried = (world.loop.now_us * _SLOTS + host.slot) * _SLOTS + other.slot + len(batch)
        self.digest = (self.digest * _DIGEST_FACTOR + carried) % _DIGEST_PRIME
        if other.member.machine.members.is_removed(host.id):
            world.loop.after(self.delay_us(), host.enter, host.life, host.removed, "the others say so")
            return
        if other.member.machine.members.is_other_incarnation(host.id, incarnation):
            if incarnation == host.incarnation:
                world.loop.after(self.delay_us(), host.enter, host.life, host.data_lost, f"{other} refuses it")
            return
        if world.tracing:
            for message in batch:
                world.trace(f"{host} tells", other, _named(message))
        other.enter(other.life, other.deliver, batch)

    # Snapshots, on their own links.

    def stream(self, host: Host, announced: Message, data: bytes) -> None:
        bytes_per_s = self._world.weather.stream_bytes_per_s
        takes_us = self.delay_us() + len(data) * 1_000_000 // bytes_per_s
        began_us = self._world.loop.now_us
        self._world.trace("sends a snapshot", host, f"{len(data)} bytes to {announced.to:x}")
        self._world.loop.after(takes_us, self._streamed, host, host.life, announced, data, began_us)

    def _streamed(self, host: Host, life: int, announced: Message, data: bytes, began_us: int) -> None:
        if host.life != life or not host.alive:
            return
        ok = self._take_snapshot(host, announced, data, began_us)
        self._world.loop.after(self.delay_us(), host.enter, life, host.snapshot_sent, announced.to, ok)

    def _take_snapshot(self, host: Host, announced: Message, data: bytes, began_us: int) -> bool:
        """Whether the whole snapshot has arrived. An interrupted one is discarded."""
        other = self._world.hosts.get(announced.to)
        pair = host.id, announced.to
        interrupted = self.is_cut(*pair) or self._was_cut_us.get(pair, _NEVER) >= began_us or self.snapshots_break
        if other is None or not other.alive or other.paused or other.installing or interrupted:
            return False
        other.enter(other.life, other.receive_snapshot, announced, data)
        return True


def _named(message: Message | PeerRpc) -> str:
    return repr(message)
