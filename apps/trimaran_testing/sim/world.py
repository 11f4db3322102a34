"""Everything in one run: members, network, clients and faults with one clock, from the first start to the final check.

All random numbers come from generators seeded with the plan's seed. Nothing depends on hash order, addresses or the
time of day, so a plan always gives the same run. Raises Violation at the first error.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from trimaran.api.learner_policy import MANUAL, LearnerMode, LearnerPolicy
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.storage import StorageError, StorageForeignError
from trimaran.runtime.base.config import AUTO, EXISTING, NEW, ConfigError
from trimaran.runtime.failure import NodeError, NodeRemovedError
from trimaran.state.membership import MemberInfo, cluster_id, initial_members
from trimaran_client.data.requests import Get
from trimaran_testing.sim.access import APP, Access
from trimaran_testing.sim.auto_join import AutoJoin
from trimaran_testing.sim.backup import Backup
from trimaran_testing.sim.clients import (
    NOT_LISTENING,
    Administrator,
    SimulatedClient,
    WatchingClient,
    read_during_install,
)
from trimaran_testing.sim.damage import Damage
from trimaran_testing.sim.disk import Disk, SimulatedDisk
from trimaran_testing.sim.faults import Faults
from trimaran_testing.sim.features import FeatureSettings
from trimaran_testing.sim.forcing import Forcing
from trimaran_testing.sim.history import CallOutcome, Recorder
from trimaran_testing.sim.host import Host
from trimaran_testing.sim.invariants import InvariantObserver
from trimaran_testing.sim.key_rotation import has_old_keys, put_keys_back
from trimaran_testing.sim.links import address_of, peer_url
from trimaran_testing.sim.loop import SECOND_US, Loop
from trimaran_testing.sim.network import Network
from trimaran_testing.sim.plan_types import LAST_QUIET_US, SHARED_LOG, PlannedClient, RunPlan
from trimaran_testing.sim.programs.programs import Programs
from trimaran_testing.sim.shared_host import SharedHost
from trimaran_testing.sim.shared_log import LogServer, TimedMemoryLog
from trimaran_testing.sim.space import Space
from trimaran_testing.sim.stalls import Stalls
from trimaran_testing.sim.trio_process import seeded_scheduling
from trimaran_testing.sim.violation import Violation
from trimaran_testing.sim.volume import PLENTY_BYTES

_DOWN_US = (20_000, 3_000_000)
_HEALED_DOWN_US = (20_000, 500_000)
#: The interval for checking whether all members of the cluster are running.
_OPERATOR_US = 700_000
#: At the end of a quiet, all members must have what was committed this long before.
_CAUGHT_UP_US = 3 * SECOND_US
#: The members have had at least this much time to recover by then.
_RECOVERY_US = 11 * SECOND_US
#: The end of the last quiet, in which no client is active.
_REST_US = 4 * SECOND_US
#: The numbers of the clients that make the final check, by the member that they call.
_LAST_LOOK = 2_000
#: The disks that replace lost ones have slots above this.
_SPARE_DISKS = 1_000
#: The client numbers, one for each of a run's first snapshots, that read from a member while it installs one.
_INSTALL_READERS = range(3_000, 3_004)
#: This many requests in a row may fail for good reasons, such as renewals of a lease at a learner.
_REFUSALS_MAX = 20
#: What a member with a damaged or outdated log stops with.
_REFUSAL = re.compile(r"a record of the log has a wrong checksum|has lost (log )?entries|must not return")
#: Once a key is removed from the key file, the log's only copy of it is in the state, where damage can destroy it.
_LOG_KEY_MISSING = re.compile(r"log entry \d+ is encrypted with key")
#: At the end, the members get up to this many steps to apply and save the entry of a comparison.
_SETTLE_STEPS, _SETTLE_US = 30, 100_000
_LEARNER_POLICIES = (MANUAL, LearnerPolicy(LearnerMode.READ_ONLY), LearnerPolicy(LearnerMode.AUTO_PROMOTE, 100, 500))

MakeDisk = Callable[[int], Disk]


class World:
    """Everything in one run.

    Attributes:
        present: members that are running or will run again, in the order in which they joined.
        calm_since_us: the time when the last fault ended; None in a storm.
        draining: whether clients start no new requests. `is_resting`: nor do operators.
    """

    def __init__(self, plan: RunPlan, *, make_disk: MakeDisk | None = None, trace: list[str] | None = None) -> None:
        self.plan = plan
        self.weather = plan.weather
        self.loop = Loop()
        self.random = Random(f"world {plan.seed}")
        self.plugins = Plugins()
        self.is_shared = plan.settings.order == SHARED_LOG
        if not self.is_shared and self.plugins.order(plan.settings.order).open_consensus is None:
            raise PluginError(f"{plan.settings.order} is a shared log: use --order {SHARED_LOG}, which simulates one")
        self.recorder = Recorder()
        self.observer = InvariantObserver(self)
        self.network = Network(self, Random(f"network {plan.seed}"))
        self.access = Access(self)
        self.damage = Damage(self)
        self.forcing = Forcing(self)
        self.stalls = Stalls(self)
        self.space = Space(self)
        self.tracing = trace is not None
        self.lines = trace
        shrinks_in_steps = self.random.random() < 0.5
        self._make_disk = make_disk or (lambda _slot: SimulatedDisk(shrinks_in_steps=shrinks_in_steps))
        self.programs = Programs(self)
        self.faults = Faults(self)
        self._install_readers = iter(_INSTALL_READERS)
        self._spare_disks = _SPARE_DISKS
        self.heals = 0
        self.calm_since_us: int | None = None
        self.draining = self.is_resting = False
        self._down_until_us: dict[Host, int] = {}
        self.token = f"sim-{plan.seed}"
        founders = {f"m{slot}": (self.peer_url(f"m{slot}"),) for slot in range(plan.settings.members)}
        self.initial = sorted(initial_members(dict(founders), self.token), key=lambda member: member.name)
        self.auto_join = AutoJoin(self) if plan.settings.auto_join else None
        self.cluster_id = cluster_id(member.id for member in self.initial)
        self.shared_log = TimedMemoryLog(self.cluster_id, lambda: self.loop.now_us / SECOND_US)
        self.log_server = LogServer(self.shared_log)
        self.hosts: list[Host] = []
        #: For the files of the nodes, while the run lasts.
        self.folder: Path
        self.features: FeatureSettings
        self.backup: Backup | None = None

    def _make_host(self, own: MemberInfo, state: str, members: Sequence[MemberInfo]) -> Host:
        slot = len(self.network.machines)
        make = SharedHost if self.is_shared else Host
        host = make(self, slot, own, self._make_disk(slot), Random(f"m{slot} {self.plan.seed}"))
        host.initial_cluster_state, host.initial_cluster = state, _initial_cluster(members)
        return host

    # Members.

    @property
    def present(self) -> list[Host]:
        return [host for host in self.hosts if not host.gone]

    def peer_url(self, address: str) -> str:
        return peer_url(address, "https" if self.weather.handshake_us else "http")

    def host_at(self, slot: int) -> Host:
        """The member for a slot in the plan: the slot is taken modulo the present number of members."""
        present = self.present
        return present[slot % len(present)]

    def any_host(self, random: Random) -> Host:
        """A member for a client that does not know any yet."""
        return random.choice(self.present)

    def host_behind(self) -> Host:
        """The serving member that has applied the least."""
        return min(self.present, key=lambda host: (not host.serving, host.seen_applied))

    def leader(self) -> Host | None:
        """The member with the newest term among those that consider themselves the leader."""
        leaders = [host for host in self.present if host.running and host.member.is_leader]
        return max(leaders, key=lambda host: host.member.order.term, default=None)

    @property
    def is_rotating_keys(self) -> bool:
        return has_old_keys(self.features.key_file)

    def trace(self, what: str, host: Host | None, detail: object = "") -> None:
        if self.lines is not None:
            who = f" {host}" if host is not None else ""
            self.lines.append(f"{self.loop.now_us / SECOND_US:11.6f}{who} {what} {detail}".rstrip())

    # The run.

    def run(self) -> None:
        """Run to the plan's end. Raises Violation."""
        with self.running():
            self._schedule_plan()
            self.advance(self.plan.until_us)
            if self.plan.until_us >= self.plan.settings.seconds * SECOND_US:
                with _unexpected_failures():
                    self._final()

    @contextmanager
    def running(self) -> Iterator[None]:
        """The members and the planned clients start when time advances. At the end, every process is killed."""
        with TemporaryDirectory(prefix="trimaran-sim-") as folder, seeded_scheduling(self.plan.seed):
            self.folder = Path(folder)
            self.features = FeatureSettings(self.plan, self.folder)
            self.backup = Backup(self) if self.plan.settings.backup else None
            try:
                self._schedule_starts()
                yield
            finally:
                try:
                    for host in self.network.machines.values():
                        if host.alive:
                            host.crash()
                finally:
                    self.programs.kill()

    def advance(self, until_us: int) -> None:
        """Run all events before that time. Raises Violation."""
        with _unexpected_failures():
            self.loop.run(until_us)

    def _schedule_starts(self) -> None:
        plan, loop = self.plan, self.loop
        modes = "auto-join " * plan.settings.auto_join + "backup " * bool(plan.settings.backup)
        self.trace("-- features:", None, f"{plan.settings.order} {modes}{plan.features}")
        for own in self.initial:
            self.hosts.append(self._make_host(own, NEW if self.auto_join is None else AUTO, self.initial))
            loop.after(self.random.randrange(300_000), self._start, self.hosts[-1], 0)
        loop.after(SECOND_US, self.access.start)
        for client in plan.clients:
            loop.after(self.random.randint(500_000, 2_000_000), self._start_client, client)
        loop.after(_OPERATOR_US, self._operate)

    def _start_client(self, wanted: PlannedClient) -> None:
        if wanted.access:
            self.programs.start(wanted)
        elif wanted.role == "watches":
            WatchingClient(self, wanted.number).start()
        else:
            SimulatedClient(self, wanted).start()

    def _schedule_plan(self) -> None:
        plan, loop = self.plan, self.loop
        for fault in plan.faults:
            loop.at(fault.at_us, self.faults.begin, fault)
        for each in plan.rounds:
            loop.at(each.begin_us, self._storm)
            loop.at(each.quiet_us, self._heal)
            if self.backup is not None:
                loop.at(each.quiet_us, self.backup.check_points)
            loop.at(each.end_us - _CAUGHT_UP_US, self._look_ahead)
        end_us = plan.settings.seconds * SECOND_US
        loop.at(end_us - LAST_QUIET_US, self._drain)
        loop.at(end_us - _REST_US, self._rest)

    def _final(self) -> None:
        if self.auto_join is not None:
            self.auto_join.check_all_joined()
        hosts = [host for host in self.present if host.running]
        for _ in range(_SETTLE_STEPS):
            if len({index for host in hosts for index in (host.seen_applied, host.saved_index)}) > 1:
                self.loop.run(self.loop.now_us + _SETTLE_US)
        index = max(host.seen_applied for host in hosts)
        for host in hosts:
            if host.seen_applied != index:
                raise Violation(
                    "liveness", f"{host} has applied {host.seen_applied} of {index} entries after a long idle period"
                )
        self.observer.final(hosts)
        if self.backup is not None:
            self.backup.check_points()
        self.access.check_setup()
        self._check_clients_served()
        self.programs.check_final()
        for host in hosts:
            self.access.check_audit(host)
            self.space.check_freed(host)
            if host.volume.files:
                raise Violation("optional work", f"{host} still has a temporary file after a long idle period")
        if any(
            host.reads_waiting for host in hosts
        ):  # members make reads of their own, and such a read may have just started
            self.loop.run(self.loop.now_us + SECOND_US)
        for host in hosts:
            if host.reads_waiting:
                raise Violation("liveness", f"{host.reads_waiting} reads still wait at {host} after a long idle period")

    def _check_clients_served(self) -> None:
        """Check that requests succeed after the last fault. A run that refuses them all breaks no other invariant."""
        calm_us, clients = self.calm_since_us or 0, {client.number for client in self.plan.clients}
        recent = [each for each in self.recorder.history().operations if each.invoked.at_us > calm_us]
        # Members that have just started accept no connection until there is a leader, which other checks require.
        outcomes = [each.outcome for each in recent if each.client in clients and NOT_LISTENING not in each.error]
        if len(outcomes) > _REFUSALS_MAX and CallOutcome.OK not in outcomes:
            raise Violation("liveness", f"all {len(outcomes)} requests since the last fault have failed: {recent[-1]}")

    # Phases.

    def _storm(self) -> None:
        self.trace("-- storm", None)
        self.calm_since_us = None
        self.damage.check_compared()

    def disturbed(self) -> None:
        """Restart the time allowed for recovery: damage takes effect when it is found, which may be in a quiet."""
        if self.calm_since_us is not None:
            self.calm_since_us = self.loop.now_us
            self.recorder.now_calm(self.loop.now_us)

    def _heal(self) -> None:
        """End every fault: repair links, make disks fast, set clocks nearly right, and start stopped members."""
        self.trace("-- calm", None)
        self.heals += 1
        self.calm_since_us = self.loop.now_us
        self.recorder.now_calm(self.loop.now_us)
        self.network.heal()
        self.log_server.heal()
        self.space.free()
        self.programs.heal()
        for impostor in self.auto_join.impostors if self.auto_join is not None else ():
            self.leave(impostor)
        for host in self.present:
            host.disk_slow = 0
            host.worker_slow.clear()
            host.end_hang()
            host.volume.room_bytes = PLENTY_BYTES
            host.guard.clear()
            host.storage_faults.clear()
            host.clock.drift(0)
            if host.paused:
                host.resume()
            if not host.alive:
                self.loop.after(self.random.randint(*_HEALED_DOWN_US), self._start, host, host.life)

    def _look_ahead(self) -> None:
        """Near the end of a quiet: remember the commit index, which all members must reach by its end."""
        leader = self.leader()
        if self._is_recovering():
            return
        if leader is None:
            raise Violation("liveness", "there is no leader after a long time without faults")
        self.loop.after(_CAUGHT_UP_US - 1, self._look_back, leader.member.order.commit)

    def _is_recovering(self) -> bool:
        """Whether this quiet was disturbed too recently for its checks. Those of the last one are always made."""
        return not self.draining and self.loop.now_us < (self.calm_since_us or 0) + _RECOVERY_US

    def _look_back(self, index: int) -> None:
        for host in () if self._is_recovering() else self.present:
            if not host.in_service:
                raise Violation("liveness", f"{host} does not serve after a long time without faults")
            if host.seen_applied < index:
                raise Violation(
                    "liveness",
                    f"{host} has applied {host.seen_applied}; {index} was committed before that, without faults",
                )
            if problem := host.node.replica.progress.problem:
                raise Violation("liveness", f"{host} still reports that {problem}, without faults")

    def _drain(self) -> None:
        self.trace("-- clients end", None)
        self.draining = True
        self.damage.read_everything()

    def _rest(self) -> None:
        self.trace("-- rest", None)
        self.is_resting = True
        self.recorder.now_quiet(self.loop.now_us)
        self.loop.after(_REST_US - SECOND_US, self._last_look)

    def _last_look(self) -> None:
        """Read everything from every member."""
        for host in self.present:
            Administrator(self, _LAST_LOOK + host.slot).record(host, Get(b"\0", b"\0"), APP)

    # Starting and removing members.

    def _start(self, host: Host, life: int) -> None:
        if self.loop.now_us < self._down_until_us.get(host, 0):
            self.loop.at(self._down_until_us[host], self._start, host, life)
        elif host.life == life and not host.alive and not host.gone:
            self.trace("starts", host)
            host.start()

    def start_impostor(self, of: Host) -> None:
        assert self.auto_join is not None
        own = MemberInfo(0, of.name, (self.peer_url(f"impostor{len(self.auto_join.impostors)}"),))
        host = self._make_host(own, AUTO, [each for each in self.initial if each.name != of.name])
        if host.initial_cluster:
            self.auto_join.impostors.append(host)
            self._start(host, host.life)

    def crashed(self, host: Host, why: str) -> None:
        self.trace("crashes", host, why)
        host.crash()
        within_us = _DOWN_US if self.calm_since_us is None else _HEALED_DOWN_US
        self.loop.after(self.random.randint(*within_us), self._start, host, host.life)

    def keep_down(self, host: Host, until_us: int) -> None:
        self._down_until_us[host] = until_us
        if host.alive:
            self.crashed(host, "for an outage")

    def stopped(self, host: Host, error: BaseException) -> bool:
        """Returns whether a fault explains the error of the host's node. If so, a supervisor restarts it."""
        if not isinstance(error, (NodeError, ConfigError, StorageError)):
            return False
        is_refused = isinstance(error, (NodeRemovedError, ConfigError, StorageForeignError))
        is_removed = is_refused and host.id in self.observer.removed
        may_join_later = isinstance(error, ConfigError) and host.initial_cluster_state == EXISTING and not host.serving
        if self.forcing.is_refusal(host, error):
            self.crashed(host, str(error))
        elif (is_removed or host.lost_log is not None) and self.auto_join is None:
            self.trace("stops:", host, error)
            self.leave(host)
        elif self.damage.must_be_replaced(host) and not host.guard.failed and _REFUSAL.search(str(error)):
            self.trace("stops:", host, error)
            self.lose_volume(host)
            self.disturbed()
            if self.auto_join is None:
                self.leave(host)
        elif self.damage.is_impaired(host) and self.features.removed_keys and _LOG_KEY_MISSING.search(str(error)):
            self.trace("puts the old keys back for", host)
            put_keys_back(self.features.key_file, self.features.removed_keys)
            self.crashed(host, str(error))
        elif is_removed or may_join_later or host.guard.failed:
            self.crashed(host, str(error))
        return not host.alive

    def lose_volume(self, host: Host) -> None:
        """The member starts again with an empty disk, and with the same settings."""
        if host.alive:
            self.crashed(host, "with its volume")
        self.trace("loses its volume", host)
        self._spare_disks += 1
        host.replace_volume(self._make_disk(self._spare_disks))

    def leave(self, host: Host) -> None:
        """Stop the host permanently."""
        self.trace("has left", host)
        host.gone = True
        if host.alive:
            host.crash()

    def logged(self, host: Host, event: str, values: Mapping[str, Any]) -> None:
        self.damage.logged(host, event, values)
        self.forcing.logged(host, event)
        if self.auto_join is not None:
            self.auto_join.logged(host, event, values)
        if event == "snapshot_received" and host.serving and (number := next(self._install_readers, 0)):
            read_during_install(self, host, number)

    def _operate(self) -> None:
        """Start members that were added to the cluster, and stop those that were removed before they had joined."""
        self.loop.after(_OPERATOR_US, self._operate)
        running = [host for host in self.present if host.running]
        if self.is_shared or self.auto_join is not None or not running:
            return  # members join and leave automatically
        # Without a leader, these may be the missing members. So the member that has applied the most is asked.
        members = max(running, key=lambda host: host.seen_applied).member.machine.members
        for member in members.all():
            if address_of(member.peer_urls[0]) not in self.network.machines:
                self.hosts.append(host := self._make_host(member, EXISTING, members.all()))
                host.policy = self.random.choice(_LEARNER_POLICIES) if member.is_learner else MANUAL
                self._start(host, host.life)
        for host in self.present:
            if host.initial_cluster_state == EXISTING and host.id in members:
                host.initial_cluster = _initial_cluster(members.all())
            elif host.id in self.observer.removed and not host.running:
                self.leave(host)


def _initial_cluster(members: Sequence[MemberInfo]) -> str:
    return ",".join(f"{address_of(member.peer_urls[0])}={member.peer_urls[0]}" for member in members)


@contextmanager
def _unexpected_failures() -> Iterator[None]:
    try:
        yield
    except (Violation, PluginError):  # a plugin that cannot be used is the caller's mistake
        raise
    except Exception as error:
        where = "".join(traceback.format_tb(error.__traceback__)[-6:])
        raise Violation("no unexpected failure", f"{type(error).__name__}: {error}\n{where}") from error
