"""The faults and checks for members that start with `--initial-cluster-state auto`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World


class AutoJoin:
    """`impostors` have the name of a running member, but another address and no data."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.impostors: list[Host] = []

    def survives_loss_of(self, victim: Host) -> bool:
        """Whether a quorum keeps its data, by the membership that each other member knows."""
        hosts = self._world.present
        kept = [host for host in hosts if host is not victim and _has_data(host)]
        ids = {host.id for host in kept}
        views = [set(host.consensus.conf.voters) for host in kept]
        return (
            _has_data(victim)
            and self._world.damage.allows_loss(victim)
            and all(2 * len(view & ids) > len(view) for view in views)
            and 2 * len(ids.intersection(*views)) > len(hosts)
        )

    def logged(self, host: Host, event: str, values: Mapping[str, Any]) -> None:
        if event in ("bootstrapped", "joining") and host in self.impostors:
            raise Violation("auto join", f"an impostor has taken the place of {host.name}")
        if event == "bootstrapped" and host.lost_log is not None and host.lost_log.commit:
            raise Violation("auto join", f"{host} founds the cluster again")
        if event == "bootstrapped" and self._world.heals:
            self._world.disturbed()  # a storm has delayed it, and a founder that has missed it must still join
        for other in self._world.present if event == "member_replaced" else ():
            if other.running and f"{other.id:x}" == values["peer"] and _has_data(other):
                raise Violation("auto join", f"{host} has replaced {other}, which is running")

    def check_all_joined(self) -> None:
        leader = self._world.leader()
        voters = sorted(each.name for each in leader.member.machine.members.voters()) if leader else []
        if voters != sorted(each.name for each in self._world.initial):
            raise Violation("liveness", f"after a long time without faults the voters are {voters}")


def _has_data(host: Host) -> bool:
    return host.has_member and host.lost_log is None and bool(host.member.machine.members)
