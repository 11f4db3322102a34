"""Short reigns: each new leader is soon cut off, dies, or loses a follower, and the others quickly elect the next one.

So the logs diverge, each with entries of a term that no other member has seen. That tests Raft's rules for commitment
(paper, figure 8). At most one member is cut off at a time, so that an election is always possible.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

#: What happens to a new leader; repeated ones are more frequent. A leader that dies does so before its own first entry
#: is on its disk: with "unheard" before the entry was sent, with "outrun" after others may have received it.
_FATES = ("cut off", "cut off", "cut off", "outrun", "outrun", "unheard", "loses a follower", "reigns")


class LeaderChurn:
    """Runs from its creation until `until_us`, or until the next calm. `reign_us`: the maximum time of a leader."""

    def __init__(self, world: World, until_us: int, reign_us: int) -> None:
        self._world = world
        self._until_us = until_us
        self._reign_us = reign_us
        self._heals = world.heals
        self._alone: Host | None = None
        world.observer.crowned.append(self._crowned)
        world.loop.at(until_us, self._end)
        self._elect(world.leader())

    @property
    def _over(self) -> bool:
        return self._world.heals != self._heals or self._world.loop.now_us >= self._until_us

    def _crowned(self, leader: Host) -> None:
        """It has just become the leader, and none of its messages was sent yet."""
        world, random = self._world, self._world.random
        if self._over:
            return
        fate = random.choice(_FATES)
        world.trace("fate:", leader, fate)
        delay_us = random.choice((0, random.randrange(self._reign_us)))
        if fate == "unheard":
            leader.guard.arm("log.before", 1)
        elif fate == "outrun":
            leader.disk_slow += 2 * self._reign_us
            world.loop.after(random.randrange(1_000, 2 * self._reign_us), self._die, leader, leader.life)
        elif fate != "reigns":
            others = [host for host in world.present if host.alive and host is not leader]
            victim = leader if fate == "cut off" or not others else random.choice(others)
            if delay_us:
                world.loop.after(delay_us, self._cut_off, victim)
            else:
                self._cut_off(victim)
        world.loop.after(delay_us + random.randrange(1_000, self._reign_us), self._elect, leader)

    def _die(self, leader: Host, life: int) -> None:
        leader.disk_slow = 0
        if leader.life == life and leader.alive and not self._over:
            others = [host for host in self._world.present if host.alive and host is not leader]
            self._world.crashed(leader, "outrun")
            if others:
                self._cut_off(self._world.random.choice(others))

    def _elect(self, leader: Host | None) -> None:
        """The election timers of all other members expire at about the same time."""
        world = self._world
        if self._over:
            return
        for host in world.present:
            if host.running and host is not leader and host is not self._alone:
                world.loop.after(world.random.randrange(20_000), host.enter, host.life, host.lose_patience)
        world.loop.after(3 * self._reign_us, self._go_on, world.leader())

    def _go_on(self, leader: Host | None) -> None:
        """No new leader was elected: try something else."""
        if not self._over and self._world.leader() is leader:
            self._join()
            self._elect(None)

    def _cut_off(self, victim: Host) -> None:
        if self._over:
            return
        self._join()
        self._alone = victim
        for other in self._world.present:
            if other is not victim:
                self._world.network.cut(victim, other)
                self._world.network.cut(other, victim)

    def _join(self) -> None:
        """Reconnect the member that is cut off."""
        victim, self._alone = self._alone, None
        if victim is None:
            return
        for other in self._world.present:
            if other is not victim:
                self._world.network.repair(victim, other)
                self._world.network.repair(other, victim)

    def _end(self) -> None:
        self._world.observer.crowned.remove(self._crowned)
        if self._world.heals == self._heals:
            self._join()
