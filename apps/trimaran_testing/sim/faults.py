"""What each kind of fault does when it starts and ends. plan.py decides about the time and the members.

Every lasting fault ends at its `until_us`; a heal ends all faults. A fault does nothing if its member has been removed.
To add a kind: create it in plan.py, and write a method for it here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from trimaran.api import messages as pb
from trimaran_client.data.requests import Get
from trimaran_testing.sim.administration import Administration
from trimaran_testing.sim.clients import Administrator, WatchingClient
from trimaran_testing.sim.diagnosing import diagnose
from trimaran_testing.sim.key_rotation import KeyRotation
from trimaran_testing.sim.leader_churn import LeaderChurn
from trimaran_testing.sim.plan_types import Fault
from trimaran_testing.sim.queries import Queries
from trimaran_testing.sim.rpc import Compact
from trimaran_testing.sim.volume import PLENTY_BYTES
from trimaran_testing.sim.volume_loss import VolumeLoss

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

_CLUSTER = "/etcdserverpb.Cluster/"
_MAINTENANCE = "/etcdserverpb.Maintenance/"
#: Clients with this number or a higher one are administrators.
_ADMINISTRATORS = 1_000
#: The time between two requests of an operator's procedure.
_STEP_US = 300_000


class Faults:
    def __init__(self, world: World) -> None:
        self._world = world
        self._kinds: Mapping[str, Callable[[Fault], None]] = {
            "crash": self._crash,
            "outage": self._outage,
            "stop": self._stop,
            "pause": self._pause,
            "isolate": self._isolate,
            "one way": self._one_way,
            "partition": self._partition,
            "flap": self._flap,
            "noise": self._noise,
            "slow link": self._slow_link,
            "slow disk": self._slow_disk,
            "slow worker": self._slow_worker,
            "hung disk": world.stalls.hang_disk,
            "slow disks": world.stalls.slow_disks,
            "paused loop": world.stalls.pause_loop,
            "broken links": world.stalls.break_links,
            "nearly full": self._nearly_full,
            "disk fails": self._disk_fails,
            "storage error": self._storage_error,
            "wrong bytes": world.damage.wrong_bytes,
            "older state": world.damage.wrong_bytes,
            "older data": world.damage.older_data,
            "malformed log": world.damage.malformed_log,
            "divergence": world.damage.diverge,
            "destination": self._destination,
            "wall clock": self._wall_clock,
            "drift": self._drift,
            "transfer": self._transfer,
            "membership": self._membership,
            "newcomer leads": self._newcomer_leads,
            "abandoned lease": self._abandoned_lease,
            "large writes": world.space.write,
            "queries": self._queries,
            "administration": self._administration,
            "compact": self._compact,
            "care": self._care,
            "rotate key": self._rotate_key,
            "diagnose": self._diagnose,
            "snapshots break": self._snapshots_break,
            "impatience": self._impatience,
            "short reigns": self._short_reigns,
            "lost volume": self._lost_volume,
            "wipe": self._wipe,
            "impostor": self._impostor,
            "force": world.forcing.begin,
            "log restarts": self._log_restarts,
            "log lags": self._log_lags,
            **world.programs.faults,
        }

    def begin(self, fault: Fault) -> None:
        self._world.trace(str(fault), None)
        self._kinds[fault.kind](fault)

    def _at_end(self, fault: Fault, end: Callable[..., None], *args: object) -> None:
        self._world.loop.at(fault.until_us, end, *args)

    def _host(self, fault: Fault) -> Host:
        return self._world.host_at(fault.members[0])

    # Members.

    def _crash(self, fault: Fault) -> None:
        host = self._host(fault)
        if not host.alive:
            return
        if fault.detail == "now":
            self._world.crashed(host, "now")
        else:
            host.guard.arm(fault.detail, fault.value)
            self._at_end(fault, self._crash_anyway, host, host.life, self._world.heals)

    def _crash_anyway(self, host: Host, life: int, epoch: int) -> None:
        """Crash it if it has not passed the boundary."""
        if host.life == life and host.alive and self._world.heals == epoch:
            self._world.crashed(host, "anywhere")

    def _stop(self, fault: Fault) -> None:
        """As on SIGTERM, the node saves its leases and its state, and hands over. It is killed if that takes too long."""
        world, host = self._world, self._host(fault)
        life, heals = host.life, world.heals

        async def stop() -> None:
            await host.node.stop()
            world.loop.after(0, self._crash_anyway, host, life, heals)

        def signalled() -> None:
            if host.member.stopped is None and not host.node.replica.failed:  # otherwise it is ending already
                host.stopping_life = life
                host.node.replica.start_soon(stop)

        if host.in_service:
            host.enter(life, signalled)
            self._at_end(fault, self._crash_anyway, host, life, heals)

    def _outage(self, fault: Fault) -> None:
        for slot in fault.members:
            self._world.keep_down(self._world.host_at(slot), fault.until_us)

    def _pause(self, fault: Fault) -> None:
        host = self._host(fault)
        if host.alive:
            host.pause()
            self._at_end(fault, self._resume, host, host.life)

    def _resume(self, host: Host, life: int) -> None:
        if host.life == life and host.paused:
            host.resume()

    def _impatience(self, fault: Fault) -> None:
        """The election timers of some members expire at the same time, repeatedly: a rare coincidence in reality."""
        world = self._world
        for slot in fault.members:
            host = world.host_at(slot)
            host.enter(host.life, host.lose_patience)
        again_us = world.loop.now_us + fault.value
        if again_us < fault.until_us:
            world.loop.at(again_us, self._impatience, fault)

    def _short_reigns(self, fault: Fault) -> None:
        LeaderChurn(self._world, fault.until_us, fault.value)

    def _lost_volume(self, fault: Fault) -> None:
        VolumeLoss(self._world, self._cut_both_ways, fault.at_us + fault.value, fault.until_us)

    def _wipe(self, fault: Fault) -> None:
        auto_join, host = self._world.auto_join, self._host(fault)
        if auto_join is not None and auto_join.survives_loss_of(host):
            self._world.lose_volume(host)

    def _impostor(self, fault: Fault) -> None:
        auto_join, host = self._world.auto_join, self._host(fault)
        if auto_join is not None and host.serving and not host.member.is_learner:
            self._world.start_impostor(host)

    # The shared log.

    def _log_restarts(self, fault: Fault) -> None:
        server = self._world.log_server
        server.crash(failover=fault.detail == "failover")
        self._at_end(fault, setattr, server, "down", False)

    def _log_lags(self, fault: Fault) -> None:
        server = self._world.log_server
        server.lags = True
        self._at_end(fault, server.catch_up)

    # Links.

    def _cut_both_ways(self, until_us: int, pairs: Iterable[tuple[Host, Host]]) -> None:
        self._cut_until(until_us, _both_ways(pairs))

    def _cut_for(self, fault: Fault, pairs: Iterable[tuple[Host, Host]]) -> None:
        self._cut_until(fault.until_us, pairs)

    def _cut_until(self, until_us: int, pairs: Iterable[tuple[Host, Host]]) -> None:
        network, epoch = self._world.network, self._world.heals
        for one, other in list(pairs):
            network.cut(one, other)
            self._world.loop.at(until_us, self._repair, one, other, epoch)

    def _repair(self, sender: Host, to: Host, epoch: int) -> None:
        if self._world.heals == epoch:
            self._world.network.repair(sender, to)

    def _isolate(self, fault: Fault) -> None:
        host = self._host(fault)
        self._cut_for(fault, _both_ways((host, other) for other in self._world.present if other is not host))

    def _one_way(self, fault: Fault) -> None:
        host = self._host(fault)
        others = [other for other in self._world.present if other is not host]
        self._cut_for(fault, [(other, host) if fault.detail == "deaf" else (host, other) for other in others])

    def _partition(self, fault: Fault) -> None:
        hosts = list(dict.fromkeys(self._world.host_at(slot) for slot in fault.members))
        hosts += [host for host in self._world.present if host not in hosts]
        self._cut_for(fault, _both_ways(_unconnected(hosts, fault.detail, fault.value)))

    def _flap(self, fault: Fault) -> None:
        one, other = (self._world.host_at(slot) for slot in fault.members)
        if one is not other:
            self._flip(fault, one, other, True, self._world.heals)

    def _flip(self, fault: Fault, one: Host, other: Host, cut: bool, epoch: int) -> None:
        world = self._world
        if world.heals != epoch:
            return
        change = world.network.cut if cut else world.network.repair
        change(one, other)
        change(other, one)
        if world.loop.now_us < fault.until_us or cut:
            delay_us = world.random.randint(fault.value // 2, fault.value * 3 // 2)
            world.loop.after(delay_us, self._flip, fault, one, other, not cut, epoch)

    def _noise(self, fault: Fault) -> None:
        network = self._world.network
        name = {"loss": "loss", "twice": "twice", "disorder": "disorder", "late": "extra_us"}[fault.detail]
        setattr(network, name, fault.value)
        self._at_end(fault, setattr, network, name, 0)

    def _snapshots_break(self, fault: Fault) -> None:
        network = self._world.network
        network.snapshots_break = True
        self._at_end(fault, setattr, network, "snapshots_break", False)

    def _slow_link(self, fault: Fault) -> None:
        network = self._world.network
        network.slow_bytes_per_s = fault.value
        self._at_end(fault, setattr, network, "slow_bytes_per_s", 0)

    # Disks and clocks.

    def _slow_worker(self, fault: Fault) -> None:
        host = self._host(fault)
        host.worker_slow[fault.detail] = fault.value
        self._at_end(fault, host.worker_slow.update, {fault.detail: 0})

    def _nearly_full(self, fault: Fault) -> None:
        """Another program takes all but `value` bytes of the disk, and a backup is requested."""
        host = self._host(fault)
        host.volume.room_bytes = fault.value + sum(host.volume.files.values())
        self._at_end(fault, setattr, host.volume, "room_bytes", PLENTY_BYTES)
        self._ask(fault, host, _MAINTENANCE + "Snapshot", pb.SnapshotRequest())

    def _slow_disk(self, fault: Fault) -> None:
        host = self._host(fault)
        host.disk_slow = fault.value
        self._at_end(fault, setattr, host, "disk_slow", 0)

    def _disk_fails(self, fault: Fault) -> None:
        host = self._host(fault)
        if host.alive:
            host.guard.failing = fault.detail

    def _storage_error(self, fault: Fault) -> None:
        faults, (call, _, how_long) = self._host(fault).storage_faults, fault.detail.partition(" ")
        faults.arm(call, fault.value, lasting=how_long == "lasting")
        self._at_end(fault, faults.disarm, call)

    def _destination(self, fault: Fault) -> None:
        assert self._world.backup is not None
        self._world.backup.disturb(fault)

    def _wall_clock(self, fault: Fault) -> None:
        self._host(fault).wall_offset_s += fault.value

    def _drift(self, fault: Fault) -> None:
        self._host(fault).clock.drift(fault.value)

    # Operations of administrators.

    def _transfer(self, fault: Fault) -> None:
        leader, to = self._world.leader(), self._host(fault)
        if leader is not None and leader is not to:
            self._ask(fault, leader, _MAINTENANCE + "MoveLeader", pb.MoveLeaderRequest(targetID=to.id))

    def _membership(self, fault: Fault) -> None:
        world, detail = self._world, fault.detail
        asked = self._host(fault)
        if not asked.has_member:
            return
        members = asked.member.machine.members
        if detail in ("add", "add learner"):
            self._add(fault, asked, learner=detail == "add learner")
        elif detail == "promote":
            for learner in [member for member in members.all() if member.is_learner][:1]:
                self._ask(fault, asked, _CLUSTER + "MemberPromote", pb.MemberPromoteRequest(ID=learner.id))
        else:
            # Whichever member leaves, the cluster keeps about its original size.
            victims = [host for host in world.present if host.id in members]
            if len(victims) > max(1, world.plan.settings.members - 2):
                victim = victims[fault.number % len(victims)]
                if detail == "remove leader":
                    victim = world.leader() or victim
                if not world.damage.allows_removal(victim):
                    return
                if detail == "remove leader":
                    self._crash_a_follower_soon(victim, fault.value)
                self._ask(fault, asked, _CLUSTER + "MemberRemove", pb.MemberRemoveRequest(ID=victim.id))
                if detail == "replace":
                    world.loop.after(world.random.randint(100_000, 2_000_000), self._add, fault, asked, False)

    def _newcomer_leads(self, fault: Fault) -> None:
        """While a follower is away, another member joins and becomes the leader."""
        leader = self._world.leader()
        if leader is not None and leader is not self._host(fault):
            self._isolate(fault)
            self._add(fault, leader, learner=True)  # before the cluster counts as unhealthy
            self._advance_newcomer(fault)

    def _advance_newcomer(self, fault: Fault) -> None:
        world = self._world
        leader, newcomer = world.leader(), world.network.machines.get(_address_for(fault))
        if leader is not None and newcomer is not None and newcomer is not leader and newcomer.serving:
            if newcomer.member.is_learner:
                self._ask(fault, leader, _CLUSTER + "MemberPromote", pb.MemberPromoteRequest(ID=newcomer.id))
            else:
                self._ask(fault, leader, _MAINTENANCE + "MoveLeader", pb.MoveLeaderRequest(targetID=newcomer.id))
        if world.loop.now_us + _STEP_US < fault.until_us:
            world.loop.after(_STEP_US, self._advance_newcomer, fault)

    def _crash_a_follower_soon(self, leader: Host, messages: int) -> None:
        followers = [host for host in self._world.present if host.alive and host is not leader]
        if followers and messages:
            self._world.random.choice(followers).guard.arm("step", messages)

    def _add(self, fault: Fault, asked: Host, learner: bool) -> None:
        if len(self._world.present) < self._world.plan.settings.members + 2:
            request = pb.MemberAddRequest(peerURLs=[self._world.peer_url(_address_for(fault))], isLearner=learner)
            self._ask(fault, asked, _CLUSTER + "MemberAdd", request)

    def _abandoned_lease(self, fault: Fault) -> None:
        self._ask(fault, self._host(fault), "/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=fault.value))

    def _queries(self, fault: Fault) -> None:
        Queries(self._world, fault)

    def _administration(self, fault: Fault) -> None:
        Administration(self._world, fault)

    def _compact(self, fault: Fault) -> None:
        host = self._host(fault)
        revision = host.member.store.revision - fault.value if host.has_member else 0
        if revision > 0:
            world, administrator = self._world, Administrator(self._world, _ADMINISTRATORS + fault.number)
            administrator.record(host, Compact(revision))
            # The history at that revision is read and watched, now and after the older records were deleted.
            for _ in range(3):
                at_us = world.loop.now_us + world.random.randrange(2_000_000)
                world.loop.at(at_us, administrator.record, host, Get(b"\0", b"\0", revision=revision))
            world.loop.at(at_us, WatchingClient(world, _ADMINISTRATORS + fault.number).start_at, revision)

    def _care(self, fault: Fault) -> None:
        path, request = {
            "defragment": ("Defragment", pb.DefragmentRequest()),
            "hash": ("HashKV", pb.HashKVRequest()),
            "snapshot": ("Snapshot", pb.SnapshotRequest()),
            "status": ("Status", pb.StatusRequest()),
        }[fault.detail]
        self._ask(fault, self._host(fault), _MAINTENANCE + path, request)

    def _diagnose(self, _fault: Fault) -> None:
        for host in self._world.present:
            diagnose(host)

    def _rotate_key(self, _fault: Fault) -> None:
        KeyRotation(self._world, self._world.features.key_file)

    def _ask(self, fault: Fault, host: Host, path: str, request: object) -> None:
        Administrator(self._world, _ADMINISTRATORS + fault.number).ask(host, path, request)


def _address_for(fault: Fault) -> str:
    """Return the address of the member that this fault adds."""
    return f"n{fault.number}"


def _both_ways(pairs: Iterable[tuple[Host, Host]]) -> list[tuple[Host, Host]]:
    return [pair for one, other in pairs for pair in ((one, other), (other, one))]


def _unconnected(hosts: Sequence[Host], shape: str, at: int) -> list[tuple[Host, Host]]:
    """The pairs of members without a connection in that partition; each pair once."""
    count = len(hosts)
    near = at % count if count else 0
    found = []
    for one in range(count):
        for other in range(one + 1, count):
            if shape == "ring":
                apart = other - one not in (1, count - 1)
            elif shape == "bridge":
                apart = one < near < other or (near == 0 and one > 0 and (one + other) % 2 == 1)
            else:
                apart = (one < near) != (other < near)
            if apart:
                found.append((hosts[one], hosts[other]))
    return found
