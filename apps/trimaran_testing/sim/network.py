"""The network between machines: data arrives late, connections are cut, and messages are lost, repeated or reordered.

A cut blocks the connections that one machine dials to another, like a firewall: their data waits for the repair. Only
the messages of the consensus are also lost and reordered, which is more than a transport may do. Proposals and RPCs are
never repeated, because the kernel relies on that.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Final

from trimaran import raft
from trimaran.member.parts.peer_rpc_codec import decode_peer_message
from trimaran.runtime.links.peer import PING
from trimaran_testing.sim.links import Control, Packet, SimulatedLink
from trimaran_testing.sim.loop import between

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

#: For the digest of all transported messages, a polynomial hash that fits into a machine word.
_DIGEST_FACTOR: Final = 1_000_003
_DIGEST_PRIME: Final = (1 << 31) - 1
#: The time until data is sent again after a repair.
_RESEND_US: Final = (1_000, 150_000)


class Network:
    """Faults, in messages per thousand: `loss`, `twice`, `disorder`. `extra_us`: the maximum additional delay."""

    def __init__(self, world: World, random: Random) -> None:
        self._world = world
        self._random = random
        self.loss = self.twice = self.disorder = 0
        self.extra_us = 0
        self.snapshots_break = False
        self.slow_bytes_per_s = 0
        """The speed of snapshots during a fault; otherwise 0."""
        self.digest = 0
        """The digest of all transported messages and their times."""
        self.machines: dict[str, Host] = {}
        """By address."""
        self._cut: dict[tuple[str, str], int] = {}
        self._holding: dict[SimulatedLink, None] = {}

    def delay_us(self) -> int:
        return between(self._random, self._world.weather.latency_us)

    # Cuts.

    def cut(self, dialer: Host, listener: Host) -> None:
        """Several cuts add up; each must be repaired separately."""
        pair = dialer.address, listener.address
        self._cut[pair] = self._cut.get(pair, 0) + 1

    def repair(self, dialer: Host, listener: Host) -> None:
        pair = dialer.address, listener.address
        if cuts := self._cut.pop(pair, 1) - 1:
            self._cut[pair] = cuts
        self._world.loop.after(between(self._random, _RESEND_US), self._resend)

    def heal(self) -> None:
        self.loss = self.twice = self.disorder = self.extra_us = 0
        self.snapshots_break = False
        self.slow_bytes_per_s = 0
        self._cut.clear()
        self._resend()

    def is_cut(self, dialer: Host, listener: Host) -> bool:
        return (dialer.address, listener.address) in self._cut

    def _resend(self) -> None:
        for link in [link for link in self._holding if (link.dialer, link.listener) not in self._cut]:
            del self._holding[link]
            held, link.held = link.held, []
            for packet in held:
                self._deliver(link, packet)

    # Data.

    def send(self, link: SimulatedLink, packet: Packet) -> None:
        loop, random = self._world.loop, self._random
        arrives_us = loop.now_us + self.delay_us() + (random.randrange(self.extra_us) if self.extra_us else 0)
        if link.is_lossy and isinstance(packet, list):
            if self.loss:
                packet = [message for message in packet if random.randrange(1000) >= self.loss]
            if not packet or (self._cut and self._world.weather.cuts_drop and self._is_blocked(link)):
                return
            if self.twice and random.randrange(1000) < self.twice:
                self._repeat(link, packet, arrives_us + random.randrange(300_000))
            if self.disorder and random.randrange(1000) < self.disorder:
                loop.at(arrives_us, self._arrive, link, packet)
                return
        link.arrives_us = max(arrives_us, link.arrives_us)
        loop.at(link.arrives_us, self._arrive, link, packet)

    def _repeat(self, link: SimulatedLink, messages: list[bytes], at_us: int) -> None:
        decoded = [(data, _decoded(link, data)) for data in messages]
        again = [data for data, each in decoded if isinstance(each, raft.Message) and each.kind.name != "PROPOSE"]
        if again:
            self._world.loop.at(at_us, self._arrive, link, again)

    def reset(self, link: SimulatedLink) -> None:
        """Tell `link` that its other end does not exist."""
        self._world.loop.after(self.delay_us(), link.process.enter, link.arrive, Control.RESET)

    def _is_blocked(self, link: SimulatedLink) -> bool:
        return (link.dialer, link.listener) in self._cut

    def _arrive(self, link: SimulatedLink, packet: Packet) -> None:
        if link.held or (self._cut and self._is_blocked(link)):
            link.held.append(packet)
            self._holding[link] = None
        else:
            self._deliver(link, packet)

    def _deliver(self, link: SimulatedLink, packet: Packet) -> None:
        world, other = self._world, link.other
        if packet is Control.DIAL:
            self._dial(link)
        elif other is not None and other.is_open:
            if isinstance(packet, list):
                self.digest = (self.digest * _DIGEST_FACTOR + world.loop.now_us + len(packet)) % _DIGEST_PRIME
                for data in packet if world.tracing and link.is_lossy else ():
                    if data != PING:
                        world.trace(f"tells {other.host}", link.host, repr(_decoded(link, data)))
            other.process.enter(other.arrive, packet)
        elif isinstance(packet, list):
            self.reset(link)

    def _dial(self, link: SimulatedLink) -> None:
        host = self.machines.get(link.listener)
        if host is None or not host.alive or host.transport is None:
            self.reset(link)
        elif link.is_open:
            host.process.enter(host.transport.accept, link)


def _decoded(link: SimulatedLink, data: bytes) -> object:
    return None if data == PING else decode_peer_message(data, link.host.consensus.decode)
