"""A member stops reporting a leader from which it is cut off, in either direction. Its watches would stay silent otherwise."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

#: In election timeouts: 2.5 until the link is closed, 1 of waiting for a new one, 2 of silence, and some slack.
_ELECTIONS_MAX: Final = 7


class LostLeaders:
    """Counts a member's ticks, not time, because its process may be paused."""

    def __init__(self, world: World) -> None:
        self._world = world
        #: By member: the term, and the times of its ticks since it was cut off from that term's leader.
        self._ticks: dict[int, tuple[int, set[float]]] = {}

    def check(self, host: Host) -> None:
        member, is_cut = host.member, self._world.network.is_cut
        term, ticks = self._ticks.pop(host.id, (0, set()))
        for leader in self._world.hosts if member.has_leader else ():
            if leader.id == member.order.leader and not leader.gone and (is_cut(host, leader) or is_cut(leader, host)):
                ticks = {member.timers.now, *(ticks if term == member.order.term else ())}
                self._ticks[host.id] = member.order.term, ticks
                if len(ticks) > _ELECTIONS_MAX * member.config.election_ticks:
                    raise Violation("lost leader", f"{host} still follows {leader}, {len(ticks)} ticks after a cut")
