"""A member is restarted once with a forgotten --force-new-cluster, while the others are healthy. It must be refused."""

from __future__ import annotations

from typing import TYPE_CHECKING

from trimaran.runtime.base.config import ConfigError
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.plan_types import Fault
    from trimaran_testing.sim.world import World


class Forcing:
    """Simulates a forgotten `--force-new-cluster`. `host` has the flag in its next or present life."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.host: Host | None = None

    def begin(self, fault: Fault) -> None:
        world, leader = self._world, self._world.leader()
        if leader is None or world.calm_since_us is None:
            return
        members, voters = leader.member.machine.members, leader.consensus.conf.voters
        is_healthy = all(
            each.in_service and each.id in members and each.consensus.conf.voters == voters for each in world.present
        )
        is_intact = not any(map(world.damage.is_impaired, world.present))
        if is_healthy and is_intact and len(voters) >= 3 and len(members) == len(world.present):
            self.host = world.host_at(fault.members[0])
            world.crashed(self.host, "to start with --force-new-cluster")
            world.disturbed()

    def is_refusal(self, host: Host, error: BaseException) -> bool:
        if host is not self.host or not isinstance(error, ConfigError) or "--force-new-cluster" not in str(error):
            return False
        self.host = None
        return True

    def logged(self, host: Host, event: str) -> None:
        if host is self.host and event == "cluster_forced":
            raise Violation("forcing", f"{host} has removed the members of a healthy cluster")
