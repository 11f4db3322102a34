"""One machine, and the lives of the node on it: a crash ends one, and `start` begins the next with the data on the disk.

Each life is a call of `open_node`, as in production. Only the clock, threads (system.py), network (links.py) and disk
(disk.py) are replaced. The faults are decided elsewhere. All input from outside comes through `enter`.
Invariant: nothing from an earlier life affects a later one.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import trio

from trimaran.api.learner_policy import MANUAL
from trimaran.hooks.loader import PluginError
from trimaran.hooks.storage import StateStore
from trimaran.hooks.wrapper import WrapperPlugin
from trimaran.member.base.condition import Use
from trimaran.member.member import Member
from trimaran.order import ConfState, Consensus
from trimaran.runtime.base.config import NEW, NodeConfig
from trimaran.runtime.base.system import SYSTEM
from trimaran.runtime.base.worker import Arrivals, Worker
from trimaran.state import checksum_summary, meta
from trimaran.state.machine import Machine
from trimaran.state.membership import MemberInfo
from trimaran.state.version import VERSIONS
from trimaran_server.lifecycle import open_node
from trimaran_server.node import Node
from trimaran_testing.sim.disk import Disk
from trimaran_testing.sim.guard import DurableLog, Guard
from trimaran_testing.sim.links import Control, SimulatedLink, SimulatedTransport, address_of
from trimaran_testing.sim.node_plugins import EventLogger, GuardWrapper, VolumeWrapper, frontend_plugin, storage_plugin
from trimaran_testing.sim.process import DriftingClock
from trimaran_testing.sim.programs.frontend import FAILURE_EVENTS
from trimaran_testing.sim.programs.sockets import ListeningSocket
from trimaran_testing.sim.storage_faults import OPTIONAL_CALLS, StorageFaults
from trimaran_testing.sim.system import NoNames, SimulatedJobs, SimulatedSystem
from trimaran_testing.sim.trio_process import TrioProcess
from trimaran_testing.sim.violation import Violation, unexpected_failure
from trimaran_testing.sim.volume import Volume

if TYPE_CHECKING:
    from trimaran_testing.sim.call import SimCall
    from trimaran_testing.sim.world import World

#: The share of crashes that are power failures, which close no connection.
_POWER_FAILURES: Final = 0.3


class SavedVolume(NamedTuple):
    disk: Disk
    data_dir: Path


class Host:
    """A simulated machine that runs one member. Attributes can be read at any time.

    Attributes:
        alive: its process exists. `running`: it has a node too. `serving`: that node accepts clients.
        member: that of the last node. It exists if `has_member`.
        id: that of `member`; before, the one that it is expected to get.
        gone: it was removed, or has lost its data: it does not start again.
        is_off: it has lost power, so it does not even refuse a program's packets.
        lost_log: what it had on a volume that is lost, until it has joined under a new ID.
        store: the open state store, below all wrappers and faults. `state` is above them.
        disk_slow, worker_slow: the additional time for every job, and for those of one worker, in microseconds.
        hung: the workers whose jobs wait in `after_hang`.
        log_silent_until_us: when it notices that its connection for reading a shared log has broken.
    """

    def __init__(self, world: World, slot: int, own: MemberInfo, disk: Disk, random: Random) -> None:
        self.world = world
        self.slot = slot
        self.id = own.id
        self.address = address_of(own.peer_urls[0])
        self.name = own.name or self.address
        self.disk = disk
        self.random = random
        self.clock = DriftingClock(world.loop, random.randrange(1_000_000, 1_000_000_000))
        self.folder = world.folder / self.address
        self.initial_cluster = ""
        self.initial_cluster_state = NEW
        self.policy = MANUAL
        self.guard = Guard()
        self.storage_faults = StorageFaults(self._storage_failed)
        self.store: StateStore | None = None
        self.volume = Volume(self._filled)
        self.durable = DurableLog()
        self.lost_log: DurableLog | None = None
        self.life = 0
        #: The last life in which a clean stop has begun.
        self.stopping_life: int | None = None
        self.alive = self.running = self.serving = self.has_member = self.gone = self.is_off = False
        self.disk_slow = 0
        self.worker_slow: dict[str, int] = {}
        self.hung: set[str] = set()
        self.after_hang: list[Callable[[], None]] = []
        self.log_silent_until_us = 0
        self.wall_offset_s = self.slept_s = 0
        self.seen_applied = 0
        self.conf_before = ConfState()
        self.machine_before: Machine | None = None
        self.calls: dict[SimCall, None] = {}
        self.links: dict[SimulatedLink, None] = {}
        self.transport: SimulatedTransport | None = None
        self.listener: ListeningSocket | None = None
        self.process: TrioProcess
        self.node: Node
        self.member: Member
        self.state: StateStore
        self._volumes = 0
        world.network.machines[self.address] = self

    def __str__(self) -> str:
        return self.address

    # The host's configuration.

    @property
    def data_dir(self) -> Path:
        return self.folder / f"volume{self._volumes}"

    def _settings(self) -> dict[str, Any]:
        """The fields of its NodeConfig."""
        world = self.world
        weather, config = world.weather, world.weather.config
        guard = WrapperPlugin("guard", "injects faults", lambda _: GuardWrapper(self))
        volume = WrapperPlugin("volume", "limits the disk space", lambda _: VolumeWrapper(self))
        settings = {
            "name": self.name,
            "data_dir": self.data_dir,
            "storage": storage_plugin(self),
            "frontend": frontend_plugin(self),
            "pages": (),
            "order": world.plan.settings.order,
            "listen_client_urls": (f"http://{self.address}:2379",),
            "initial_cluster": self.initial_cluster,
            "initial_cluster_state": self.initial_cluster_state,
            "initial_cluster_token": world.token,
            "force_new_cluster": world.forcing.host is self,
            "learner_policy": self.policy,
            "pre_vote": weather.pre_vote,
            "initial_election_tick_advance": weather.tick_advance,
            "snapshot_count": config.snapshot_count,
            "snapshot_catchup_entries": config.catch_up_entries,
            "corrupt_check_time_s": config.corrupt_check_s,
            "watch_progress_notify_interval_s": config.progress_notify_s,
            "max_learners": config.learners_max,
            "strict_reconfig_check": config.strict_reconfig_check,
            **world.features.settings(self),
        }
        if world.backup is not None:
            settings = world.backup.added_to(settings, self)
        return {**settings, "wrappers": (guard, *world.features.wrappers, volume)}

    def worker(self, purpose: str, arrivals: Arrivals) -> Worker:
        return SimulatedJobs(self, purpose, arrivals)

    def slowness_us(self, purpose: str) -> int:
        return self.disk_slow + self.worker_slow.get(purpose, 0)

    def end_hang(self) -> None:
        self.hung = set()
        while self.after_hang:
            self.world.loop.after(0, self.after_hang.pop(0))

    # The host's lives.

    def start(self) -> None:
        assert not self.alive, f"{self} is already running"
        self.life += 1
        self.alive, self.is_off = True, False
        self.world.loop.after(0, self.world.programs.resend)
        self.guard = Guard()
        self.volume.files.clear()
        self.log_silent_until_us = 0
        self.folder.mkdir(exist_ok=True)
        self.process = TrioProcess(self.world.loop, self.clock, partial(self._main, self.guard), self._stepped)

    async def _main(self, guard: Guard) -> None:
        SYSTEM.set(SimulatedSystem(self))
        trio.socket.set_custom_hostname_resolver(NoNames())
        log = EventLogger(partial(self._logged, guard))
        async with open_node(NodeConfig(**self._settings()), plugins=self.world.plugins, log=log) as node:
            await self.world.programs.embed(self, node)

    def assembled(self, node: Node) -> None:
        """Attach the simulation to a new node, before its first turn."""
        if self.guard.crashed:
            return
        if node.member.id != self.id:
            self.id, self.lost_log = node.member.id, None
        self.node, self.member = node, node.member
        self.running = self.has_member = True
        self.seen_applied, self.machine_before = node.member.machine.applied_index, node.member.machine
        weather = self.world.weather
        if weather.slice_keys:
            node.member.machine.pace.slice_keys = node.member.hub.pace.slice_keys = weather.slice_keys
        for window in node.member.proposals.windows if weather.window_bytes else ():
            window.limit = weather.window_bytes
        self.observe(self.world.observer.started)
        node.at_turn_end(partial(self.observe, self.world.observer.turned))

    def observe(self, check: Callable[..., None], *args: Any) -> None:
        """Run a check from inside the node, which must not be able to catch its violation."""
        if not self.guard.crashed:
            try:
                check(self, *args)
            except Violation as violation:
                self.world.loop.fail(violation)

    def _logged(self, guard: Guard, event: str, values: dict[str, Any]) -> None:
        if not guard.crashed:
            if self.world.tracing:
                self.world.trace(event, self, " ".join(f"{name}={value}" for name, value in values.items()))
            if event in FAILURE_EVENTS:
                self.world.loop.fail(unexpected_failure(f"{self} logs {event}", values["exc_info"]))
            self.observe(self.world.observer.logged, event, values)

    def _filled(self) -> None:
        self.world.loop.fail(Violation("optional work", f"a temporary file has filled the disk of {self}"))

    def _storage_failed(self, call: str) -> None:
        self.world.trace("gets an error from", self, call)
        # The write that stores the first checksums takes a snapshot.
        is_usual = self.in_service and self.has_checksums and not self.node.replica.installing
        self.guard.failed |= call not in OPTIONAL_CALLS or not is_usual

    def _stepped(self) -> None:
        error = self.process.error
        if self.guard.crashed:
            self.world.crashed(self, f"at {self.guard.crashed}")
        elif isinstance(error, (Violation, PluginError)):  # a plugin that cannot be used is the caller's mistake
            raise error
        elif error is not None and not self.world.stopped(self, error):
            raise unexpected_failure(self, error) from error

    def crash(self) -> None:
        """The process dies: its connections are lost, and data that was not durable may be lost."""
        assert self.alive, f"{self} is not running"
        self.alive = self.running = self.serving = False
        self.life += 1
        self.guard.crashed = self.guard.crashed or "now"
        self.transport = self.store = self.listener = None
        calls, self.calls = self.calls, {}
        for call in calls:
            call.broken()
        links, self.links = self.links, {}
        self.is_off = self.random.random() < _POWER_FAILURES
        for link in () if self.is_off else links:
            self.world.network.send(link, Control.RESET)
        self.process.descriptors.abandon(is_silent=self.is_off)
        self.disk.crash(self.random)
        self.process.kill()

    def replace_volume(self, disk: Disk) -> None:
        self.disk = disk
        self._volumes += 1
        self.lost_log, self.durable = self.durable, DurableLog()
        self.storage_faults.is_log_malformed = False
        self.world.damage.volume_replaced(self)

    def save_volume(self) -> SavedVolume:
        files = shutil.copytree(self.data_dir, Path(mkdtemp(dir=self.folder)) / "saved")
        return SavedVolume(self.disk.copy(), files)

    def restore_volume(self, saved: SavedVolume) -> None:
        assert not self.alive, f"{self} is running"
        self.disk, self.durable = saved.disk, DurableLog()
        shutil.rmtree(self.data_dir)
        saved.data_dir.rename(self.data_dir)

    def discard_state(self) -> None:
        """Discard the state, because its files do not exist yet, or were moved away."""
        self.disk.discard_state()
        self.storage_faults.is_state_malformed = False

    @property
    def is_repairing(self) -> bool:
        return self.running and not self.member.allows(Use.CALL)

    @property
    def has_checksums(self) -> bool:
        """Checksums are only required from the newest cluster version on."""
        return self.running and self.member.saved_version == VERSIONS[-1]

    @property
    def in_service(self) -> bool:
        return self.serving and not self.is_repairing

    @property
    def paused(self) -> bool:
        return self.alive and self.process.paused

    def pause(self) -> None:
        self.process.paused = True

    def resume(self) -> None:
        self.process.resume()

    # Input from outside.

    def enter(self, life: int, call: Callable[..., None], *args: Any) -> None:
        """Call something inside the node, if this life has not ended; then run the turns that it requests."""
        if life == self.life and self.running:
            self.process.enter(self.node.with_turn, partial(call, *args))

    def lose_patience(self) -> None:
        """The member's election timer expires, even if it has just received a message from a leader."""
        for _ in range(0 if self.is_repairing else 2 * self.member.config.election_ticks):
            self.member.order.tick()
        self.node.replica.wake()

    # For the checks.

    @property
    def consensus(self) -> Consensus:
        return self.member.replication.consensus_for("a shared log cannot be inspected")

    @property
    def reads_waiting(self) -> int:
        return self.member.queues()["reads"][0]

    @property
    def saved_index(self) -> int:
        """The applied index in its state store."""
        applied = self.state.get(meta.BUCKET, meta.APPLIED_KEY)
        return 0 if applied is None else meta.decode_applied(applied)[0]

    def content(self) -> dict[str, list[Any]]:
        """The whole content of the state store, by bucket; records have the empty name."""
        snapshot = self.state.snapshot()
        content: dict[str, list[Any]] = {name: list(snapshot.scan(name)) for name in snapshot.buckets()}
        content[""] = list(snapshot.revisions())
        snapshot.close()
        content.pop(checksum_summary.BUCKET, None)  # it differs between members
        return content
