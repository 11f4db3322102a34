"""Disks that hang or are slow, loops that pause and links that break briefly, and what a cluster promises meanwhile.

These faults are drawn together with all others. But the promises hold only for a stall on its own, so they are checked in
the runs that have no other faults (`RunPlan.only_stalls`).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from trimaran.member.duties.progress import NOTHING
from trimaran.state.lease import Phase
from trimaran.state.machine import ApplyResult
from trimaran_testing.sim.leases import DRIFT
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import Fault
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

PROGRESS: Final = "healthy majority"
RENEWED: Final = "lease: renewed in time"
#: Two election timeouts, a tick to begin, and the messages of a transfer.
_STEP_DOWN_US: Final = 2_400_000
#: After a pause, an election may need a second round.
_ELECTED_US: Final = 4_500_000
_PROBE_US: Final = 1_200_000
#: A pause up to this length causes no election.
_SHORT_PAUSE_US: Final = 700_000
#: For the checks of a renewal, before it counts as having arrived.
_ARRIVAL_US: Final = 30_000


class Stalls:
    def __init__(self, world: World) -> None:
        self._world = world
        self._is_checked = world.plan.only_stalls
        #: By lease: until when it must not expire, and the member whose unanswered renewal promises that, if any.
        self._promises: dict[int, tuple[float, Host | None]] = {}
        self._absent_until_us: dict[Host, int] = {}
        self._link_fault: Fault | None = None

    # Faults.

    def _victim(self, fault: Fault) -> Host:
        """Without a member, the fault hits the leader."""
        leader = None if fault.members else self._world.leader()
        return leader or self._world.host_at(fault.members[0] if fault.members else 0)

    def hang_disk(self, fault: Fault) -> None:
        world, host = self._world, self._victim(fault)
        host.hung = set(fault.detail.split())
        world.loop.at(fault.until_us, host.end_hang)
        if self._has_majority_without(host) and "log" in host.hung:
            self._probe(host, fault.until_us, is_required=False)  # a hang shows only when there is something to write
            if fault.at_us + _STEP_DOWN_US < fault.until_us:
                world.loop.after(_STEP_DOWN_US, self._check_withdrawn, host)
                world.loop.after(_STEP_DOWN_US, self._probe, host, fault.until_us)

    def slow_disks(self, fault: Fault) -> None:
        world, leader = self._world, self._world.leader()
        for host in world.present:
            host.disk_slow = fault.value
            world.loop.at(fault.until_us, setattr, host, "disk_slow", 0)
        if self._is_checked and leader is not None:
            world.loop.at(fault.until_us, self._check_no_election, leader, leader.member.order.term)

    def pause_loop(self, fault: Fault) -> None:
        """Pauses of `value` microseconds, one after the other."""
        world, host = self._world, self._victim(fault)
        if fault.value > _SHORT_PAUSE_US:
            self._absent_until_us[host] = fault.until_us
            self._promises = {lease: promise for lease, promise in self._promises.items() if promise[1] is not host}
            if self._has_majority_without(host):
                world.loop.after(_ELECTED_US, self._probe, host, min(fault.until_us, fault.at_us + fault.value))
        self._pause(host, host.life, fault)

    def _pause(self, host: Host, life: int, fault: Fault) -> None:
        loop = self._world.loop
        if host.life == life and host.alive and loop.now_us < fault.until_us:
            host.pause()
            loop.at(min(fault.until_us, loop.now_us + fault.value), self._resume, host, life, fault)

    def _resume(self, host: Host, life: int, fault: Fault) -> None:
        if host.life == life and host.paused:
            host.resume()
            self._world.loop.after(self._world.random.randrange(300_000, SECOND_US), self._pause, host, life, fault)

    def break_links(self, fault: Fault) -> None:
        """When a follower gets a renewal, its links are reset, and cannot be dialed for `value` microseconds."""
        self._link_fault = fault

    def _break_links_of(self, host: Host) -> None:
        world, network, fault = self._world, self._world.network, self._link_fault
        if fault is None or host is world.leader() or world.loop.now_us + fault.value >= fault.until_us:
            return
        self._link_fault = None
        for other in world.present:
            for link in other.links:
                if host.address in (link.dialer, link.listener):
                    network.reset(link)
            for pair in ((host, other), (other, host)):
                network.cut(*pair)
                world.loop.after(fault.value, network.repair, *pair)
        world.loop.after(fault.value + SECOND_US, self.break_links, fault)

    # A healthy majority makes progress.

    def _has_majority_without(self, stalled: Host) -> bool:
        """Whether the promise applies."""
        if not (self._is_checked and all(host.serving for host in self._world.present)):
            return False
        return len(stalled.member.machine.members.voters()) >= 3

    def _check_withdrawn(self, host: Host) -> None:
        if host.member.is_leader:
            raise Violation(PROGRESS, f"{host} still leads, although its disk has hung for two election timeouts")
        if host.node.health()[0]:
            raise Violation(PROGRESS, f"{host} reports that it is healthy, although its disk hangs")

    def _probe(self, stalled: Host, until_us: int, is_required: bool = True) -> None:
        world = self._world
        if world.loop.now_us + _PROBE_US > until_us:
            return
        host = world.random.choice([each for each in world.present if each is not stalled and each.serving])
        outcomes: list[ApplyResult] = []
        host.enter(host.life, partial(host.member.propose, *NOTHING, outcomes.append))
        if is_required:
            world.loop.after(_PROBE_US, self._check_probe, host, outcomes, stalled, until_us)

    def _check_probe(self, host: Host, outcomes: list[ApplyResult], stalled: Host, until_us: int) -> None:
        if not outcomes or outcomes[0].error is not None:
            raise Violation(PROGRESS, f"a write through {host} did not succeed while only {stalled} was stalled")
        self._probe(stalled, until_us)

    def _check_no_election(self, leader: Host, term: int) -> None:
        if leader.member.order.term != term:
            raise Violation(PROGRESS, f"{leader} has lost its leadership, although all disks were equally slow")

    # A lease that is renewed in time does not expire.

    def lease_confirmed(self, lease: int, ttl_s: int, asked_us: int) -> None:
        """A client has received the response to a grant or a renewal."""
        if self._is_checked and ttl_s > 0:
            self._promises[lease] = (asked_us + ttl_s * SECOND_US * (1 - DRIFT), None)

    def renewal_arrived(self, host: Host, lease: int) -> None:
        """A renewal counts even if it never gets a response. Learners refuse renewals, and so may a member with auth."""
        world, now_us = self._world, self._world.loop.now_us
        self._break_links_of(host)
        found = host.member.machine.lessor.get(lease)
        is_served = not (host.member.is_learner or world.plan.features.auth) and now_us >= self._absent_until_us.get(
            host, 0
        )
        if found is not None and is_served and now_us + _ARRIVAL_US < self._promises.get(lease, (0, None))[0]:
            self._promises[lease] = (now_us + found.ttl * SECOND_US * (1 - DRIFT), host)

    def check_leases(self, host: Host) -> None:
        """Called in each turn."""
        lessor, now_us = host.member.machine.lessor, self._world.loop.now_us
        for lease in (
            lessor.all() if self._promises and host.member.lease_timers.primary and host is self._world.leader() else ()
        ):
            promised_us = self._promises.get(lease.id, (0, None))[0]
            if lease.phase is Phase.EXPIRING and now_us < promised_us:
                raise Violation(
                    RENEWED, f"{host} expires lease {lease.id}, which was renewed until {promised_us / 1e6:.6f}"
                )
