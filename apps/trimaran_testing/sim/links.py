"""The peer transport of a simulated node. network.py decides when, and whether, its data arrives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from enum import Enum
from typing import TYPE_CHECKING, Final

import trio

from trimaran.hooks.transport import Link, LinkError, Transport, TransportOptions, TransportPlugin
from trimaran.runtime.base.signal import Signal
from trimaran.runtime.cluster.transfer import PART_BYTES
from trimaran.runtime.links.greeting import Purpose, decode_greeting

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

#: A snapshot is sent in pieces that take this long, so that a change of the link's speed takes effect soon.
_PIECE_S: Final = 0.2
#: Without a fault, its first part takes no longer than this, so that a member can catch up before the next storm.
_USUAL_S_MAX: Final = 2.0
#: Each part after the first adds at most this.
_LATER_PART_S_MAX: Final = 0.05


class Control(Enum):
    """What a connection carries besides messages."""

    DIAL = 1
    ACCEPT = 2
    CLOSE = 3
    RESET = 4


Packet = list[bytes] | Control


class SimulatedLink:
    """One end of a connection.

    Attributes:
        dialer, listener: the names of the machines.
        other: the other end, once the connection was accepted.
        held: what this end has sent, and a cut has stopped.
        arrives_us: when the last packet of this end arrives.
        proved: the members at the other end's address, as this end knew them during the handshake.
    """

    proved: frozenset[int] | None = None

    def __init__(self, host: Host, dialer: str, listener: str, greeting: bytes) -> None:
        self.host = host
        self.process = host.process
        self.dialer, self.listener = dialer, listener
        self.remote = listener if host.address == dialer else dialer
        self.greeting = greeting
        self.purpose = decode_greeting(greeting).purpose
        #: Whether it carries the messages of the consensus, which must cope with any loss and order.
        self.is_lossy = self.purpose is Purpose.MESSAGES and host.address == dialer
        self.other: SimulatedLink | None = None
        self.held: list[Packet] = []
        self.arrives_us = 0
        self._guard = host.guard
        self._network = host.world.network
        self._received: list[bytes] = []
        self._ended: Control | None = None
        self._is_accepted = False
        self._part_s_max = _USUAL_S_MAX
        self._signal = Signal()
        host.links[self] = None

    def arrive(self, packet: Packet) -> None:
        if isinstance(packet, list):
            self._guard.passing("step")
            self._received += packet
        elif packet is Control.ACCEPT:
            self._is_accepted = True
        else:
            self._ended = self._ended or packet
        self._signal.set()

    @property
    def is_open(self) -> bool:
        return self.process.alive and self in self.host.links

    async def connect(self) -> None:
        self._transmit(Control.DIAL)
        while not self._is_accepted:
            self._check()
            await self._signal.wait()

    def _check(self) -> None:
        if self._ended is Control.RESET or not self.is_open:
            raise LinkError(f"{self.remote}: connection refused or reset")

    def _transmit(self, packet: Packet) -> None:
        self._guard.passing("send")
        self._network.send(self, packet)

    async def send(self, messages: Sequence[bytes]) -> None:
        await trio.lowlevel.checkpoint()
        if self.purpose is Purpose.SNAPSHOT:
            await self._send_slowly(sum(map(len, messages)))
        self._check()
        self._transmit(list(messages))

    async def _send_slowly(self, size: int) -> None:
        network = self._network
        usual_rate = max(self.host.world.weather.stream_bytes_per_s, size / self._part_s_max)
        if size >= PART_BYTES:
            self._part_s_max = _LATER_PART_S_MAX
        left = float(size)
        while left >= 1:
            rate = network.slow_bytes_per_s or usual_rate
            piece = min(left, rate * _PIECE_S)
            await trio.sleep(piece / rate)
            left -= piece
            if network.snapshots_break:
                self._ended = Control.RESET
            self._check()

    async def receive(self) -> list[bytes]:
        if self._received or self._ended:
            self._signal.set()
        await self._signal.wait()
        while not self._received and self._ended is None:
            await self._signal.wait()
        received, self._received = self._received, []
        if not received:
            self._check()
        return received

    async def aclose(self) -> None:
        if self.is_open and not self._guard.crashed:
            del self.host.links[self]
            self._network.send(self, Control.CLOSE)


class SimulatedPromptLink(SimulatedLink):
    owes = False

    def send_now(self, messages: Sequence[bytes]) -> bool:
        if self._ended is Control.RESET:
            return False
        if messages:
            self._transmit(list(messages))
        return True


class SimulatedTransport:
    """Implements hooks.transport.Transport. A URL's host is the address of a machine.

    With `Weather.handshake_us`, each machine has a certificate for its address. As with TLS, the listener checks it before
    the greeting arrives, so the members may have changed by then.
    """

    def __init__(self, host: Host, options: TransportOptions) -> None:
        self.urls = options.listen_urls
        self._host = host
        self._handshake_s = options.handshake_s
        self._known = options.known
        self._make_link = SimulatedPromptLink if host.world.weather.prompt_links else SimulatedLink
        self._backlog: list[SimulatedLink] = []
        self._dialed = Signal()
        self._is_listening = True

    async def dial(self, url: str, greeting: bytes) -> Link:
        link = self._make_link(self._host, self._host.address, address_of(url), greeting)
        try:
            with trio.move_on_after(self._handshake_s):
                await link.connect()
                link.proved = self._members_at(link.remote)
                return link
            raise LinkError(f"{url}: no response")
        except BaseException:
            await link.aclose()
            raise

    def accept(self, dialing: SimulatedLink) -> None:
        network = self._host.world.network
        if not self._is_listening:
            network.reset(dialing)
            return
        link = dialing.other = self._make_link(self._host, dialing.dialer, dialing.listener, dialing.greeting)
        link.other, link.proved = dialing, self._members_at(link.remote)
        link.is_lossy = False  # also if the member has dialed its own address
        if handshake_us := self._host.world.weather.handshake_us:
            delay_us = self._host.random.randint(handshake_us // 2, handshake_us)
            self._host.world.loop.after(delay_us, link.process.enter, self._welcome, link)
        else:
            self._welcome(link)

    def _members_at(self, address: str) -> frozenset[int] | None:
        if not self._host.world.weather.handshake_us:
            return None
        return frozenset(known.member for known in self._known() if address_of(known.url) == address)

    def _welcome(self, link: SimulatedLink) -> None:
        self._host.world.network.send(link, Control.ACCEPT)
        self._backlog.append(link)
        self._dialed.set()

    async def serve(self, handle: Callable[[Link], Awaitable[None]]) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                await self._dialed.wait()
                while self._backlog:
                    nursery.start_soon(_handle, handle, self._backlog.pop(0))

    def close(self) -> None:
        self._is_listening = False


def transport_plugin(host: Host) -> TransportPlugin:
    def open_transport(options: TransportOptions) -> Transport:
        host.transport = SimulatedTransport(host, options)
        return host.transport

    return TransportPlugin("simulated", "the simulator's network", open_transport)


async def _handle(handle: Callable[[Link], Awaitable[None]], link: SimulatedLink) -> None:
    try:
        await handle(link)
    except LinkError as error:
        link.host.world.trace("ends a link", link.host, error)
    finally:
        await link.aclose()


def address_of(url: str) -> str:
    return url.partition("://")[2].partition(":")[0]


def peer_url(address: str, scheme: str = "http") -> str:
    return f"{scheme}://{address}:2380"
