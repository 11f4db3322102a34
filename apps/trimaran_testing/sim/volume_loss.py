"""A member loses its volume at the worst moment: it is the only link between a quorum and the members that lag.

First a minority is cut off, so that it misses writes. Then a member of the majority starts again with an empty disk,
and can reach only that minority. Together they are a quorum that lacks acknowledged writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

#: Cuts the links between these pairs of members until that time.
Cut = Callable[[int, Iterable[tuple["Host", "Host"]]], None]


class VolumeLoss:
    """The volume is lost at `loss_us`; the second partition lasts until `until_us`."""

    def __init__(self, world: World, cut: Cut, loss_us: int, until_us: int) -> None:
        self._world = world
        self._cut = cut
        self._until_us = until_us
        hosts = world.random.sample(world.present, len(world.present))
        minority = (len(hosts) - 1) // 2
        self._lagging, self._current = hosts[:minority], hosts[minority:]
        cut(loss_us, [(one, other) for one in self._lagging for other in self._current])
        world.loop.at(loss_us, self._lose)

    def _lose(self) -> None:
        world = self._world
        victim, *others = self._current
        if not self._survivable():
            return
        self._cut(self._until_us, [(one, other) for one in (victim, *self._lagging) for other in others])
        world.lose_volume(victim)

    def _survivable(self) -> bool:
        """Whether a quorum keeps its data, and every member has stored the incarnations of the others."""
        world, hosts = self._world, self._world.hosts
        if world.auto_join is not None:
            return world.calm_since_us is None and world.auto_join.survives_loss_of(self._current[0])
        lost = sum(host.lost_log is not None for host in hosts)
        recorded = world.observer.incarnations_index
        return (
            world.calm_since_us is None
            and lost < (len(hosts) - 1) // 2
            and world.damage.allows_loss(self._current[0])
            and recorded > 0
            and all(host.durable.commit >= recorded for host in hosts if host.lost_log is None)
            and self._current[0].lost_log is None
        )
