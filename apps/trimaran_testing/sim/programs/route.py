"""The network between one program and the members: its streams stall, break, are slow, or die silently."""

from __future__ import annotations

import socket
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final, NoReturn

import anyio
import trio

from trimaran_h2.frames import ErrorCode, reset_frame
from trimaran_testing.sim.links import Control
from trimaran_testing.sim.loop import SECOND_US, between
from trimaran_testing.sim.programs.sockets import Packet, SimulatedSocket

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

#: The name that has the addresses of all voters. With a number after it, it has the address of one.
SERVICE: Final = "kv"
_SMALL_BYTES: Final = (100, 2_000)
_PLENTY_BYTES: Final = 1 << 40
#: While responses are lost, the share of a member's writes that break their connection instead of arriving.
_LOST: Final = 0.3


class Route(trio.abc.HostnameResolver):
    """Attributes:
    stalled: the packets that wait, as (sent by the program, the member's address or "" for any).
    slow_us, distance_us: the additional time of responses, during a fault and permanently.
    lookup_us: the time of a name lookup.
    reset_percent: the share of packets after which one HTTP/2 stream is reset.
    on_request: called once, with the member's address, just before the program's next data arrives.
    """

    def __init__(self, world: World, name: str, random: Random) -> None:
        self.name = name
        # With auth, the length of a request depends on its token, which does not come from the seed.
        is_small = random.random() < 0.2 and not world.plan.features.auth
        self.buffer_bytes = random.choice(_SMALL_BYTES) if is_small else _PLENTY_BYTES
        self.stalled: list[tuple[bool, str]] = []
        self.slow_us = self.distance_us = self.lookup_us = self.reset_percent = 0
        self.loses_responses = False
        self.on_request: Callable[[str], None] | None = None
        self._world = world
        self._random = random
        #: When the program has sent data, and to which member.
        self._sent: list[tuple[int, str]] = []
        self._dialed: list[SimulatedSocket] = []
        self._holding: dict[SimulatedSocket, None] = {}
        self._forgotten: list[SimulatedSocket] = []

    # Names.

    async def getaddrinfo(self, host: Any, port: Any, *_args: Any, **_options: Any) -> list[Any]:
        """A simulated machine's address is its name."""
        await anyio.sleep(self.lookup_us / SECOND_US)
        name, present = host.decode(), self._world.present
        voters = [each.address for each in present if not (each.has_member and each.member.is_learner)]
        if name.startswith(SERVICE) and voters:
            number = name.removeprefix(SERVICE)
            addresses = [voters[int(number) % len(voters)]] if number else self._random.sample(voters, len(voters))
        elif any(each.address == name for each in present):
            addresses = [name]
        else:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, port)) for each in addresses]

    async def getnameinfo(self, *_args: Any, **_options: Any) -> NoReturn:
        raise socket.gaierror(socket.EAI_NONAME, "the simulator has no reverse DNS")

    # Faults.

    def break_all(self) -> None:
        for end in self._open_ends():
            self._reset(end)

    def forget_all(self) -> None:
        """As a firewall does: the open connections carry nothing more, and neither end is notified."""
        for end in self._open_ends():
            end.is_silenced = True
            if not end.is_client:
                self._forgotten.append(end)

    def end_stall(self, stall: tuple[bool, str]) -> None:
        if stall in self.stalled:
            self.stalled.remove(stall)
            self.release()

    def heal(self) -> None:
        """The members notice the forgotten connections, as TCP's keepalive would. The program must do so itself."""
        self.stalled.clear()
        self.slow_us = self.lookup_us = self.reset_percent = 0
        self.loses_responses = False
        self.release()
        while self._forgotten:
            self._reset(self._forgotten.pop())

    def _open_ends(self) -> list[SimulatedSocket]:
        self._dialed = [each for each in self._dialed if each.is_open]
        return [end for each in self._dialed if each.other is not None for end in (each, each.other)]

    def _reset(self, end: SimulatedSocket) -> None:
        self._world.loop.after(self._delay_us(), end.arrive, Control.RESET)

    def release(self) -> None:
        """Deliver the packets that nothing stops any more."""
        for end in [end for end in self._holding if not self._is_stalled(end)]:
            del self._holding[end]
            held, end.held = end.held, []
            for packet in held:
                self._deliver(end, packet)

    # Data.

    def dial(self, end: SimulatedSocket) -> None:
        self._dialed.append(end)
        self.send(end, Control.DIAL)

    def send(self, end: SimulatedSocket, packet: Packet) -> None:
        loop = self._world.loop
        if end.is_client and isinstance(packet, bytes):
            self._sent.append((loop.now_us, end.address))
        slow_us = 0 if end.is_client else self.slow_us + self.distance_us
        end.arrives_us = max(end.arrives_us, loop.now_us + self._delay_us() + slow_us)
        loop.at(end.arrives_us, self._arrive, end, packet)

    def set_distance(self, distance_us: int) -> None:
        """The socket buffer is emptied once per round trip, so the smallest would be a permanent overload."""
        self.distance_us = distance_us
        self.widen()

    def widen(self) -> None:
        """Rule out the smallest socket buffer."""
        self.buffer_bytes = max(self.buffer_bytes, _SMALL_BYTES[-1])

    def first_called(self, since_us: int) -> str | None:
        """The first member to which the program has sent data since that time."""
        return next((address for at_us, address in self._sent if at_us >= since_us), None)

    def was_read(self, end: SimulatedSocket, size: int) -> None:
        if self.buffer_bytes < _PLENTY_BYTES and end.other is not None and not end.is_silenced:
            self._world.loop.after(self._world.weather.latency_us[0], end.other.acknowledge, size)

    def _delay_us(self) -> int:
        return between(self._random, self._world.weather.latency_us)

    def _is_stalled(self, end: SimulatedSocket) -> bool:
        host = self._world.network.machines[end.address]
        if end.is_client and host.is_off and not host.gone:
            return True
        return any(by_client == end.is_client and to in ("", end.address) for by_client, to in self.stalled)

    def _arrive(self, end: SimulatedSocket, packet: Packet) -> None:
        if end.held or self._is_stalled(end):
            end.held.append(packet)
            self._holding[end] = None
        else:
            self._deliver(end, packet)

    def _deliver(self, end: SimulatedSocket, packet: Packet) -> None:
        other = end.other
        if end.is_silenced:
            return
        if packet is Control.DIAL:
            self._accept(end)
        elif other is None or not other.is_open:
            if packet not in (Control.CLOSE, Control.RESET):
                self._reset(end)
        elif self.loses_responses and other.is_client and self._random.random() < _LOST:
            end.is_silenced = True
            self._reset(end)
            self._reset(other)
        else:
            if self.on_request is not None and end.is_client and isinstance(packet, bytes):
                on_request, self.on_request = self.on_request, None
                on_request(end.address)
            other.arrive(packet)
            if isinstance(packet, bytes):
                end.streams.feed(packet, from_client=end.is_client)
                if self.reset_percent and self._random.randrange(100) < self.reset_percent:
                    self._reset_stream(end, other)

    def _reset_stream(self, end: SimulatedSocket, other: SimulatedSocket) -> None:
        """Never with REFUSED_STREAM, because the request has arrived, or CANCEL, which is meant to end a watch."""
        if other.is_open and end.is_open and not other.is_silenced and (open_ids := end.streams.resettable()):
            stream_id = self._random.choice(open_ids)
            code = self._random.choice((ErrorCode.INTERNAL_ERROR, ErrorCode.NO_ERROR))
            self._world.trace(f"{self.name}: stream {stream_id} to {end.address} is reset:", None, code.name)
            end.streams.close(stream_id)
            for each in (end, other):
                each.arrive(reset_frame(stream_id, code))

    def _accept(self, end: SimulatedSocket) -> None:
        listener = self._world.network.machines[end.address].listener
        if listener is None or not listener.is_open:
            self._reset(end)
        elif end.is_open:
            listener.connected(end)
