"""A member over the run's shared log. Its state is in memory, and each life is a new member."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from trimaran.hooks.log import Logger
from trimaran.member.member import Member
from trimaran.order import SnapshotMeta
from trimaran.runtime.jobs import StoreJobs
from trimaran.runtime.persistence import SnapshotContent
from trimaran.state.machine import Machine
from trimaran.state.membership import Membership
from trimaran_shared_log.core import SharedJobs, SharedOrder, SnapshotPace
from trimaran_shared_log.exchange import SharedExchange
from trimaran_shared_log.replication import RemoteLog
from trimaran_shared_log.start import first_load, install_snapshot
from trimaran_testing.sim.disk import SimulatedDisk
from trimaran_testing.sim.guard import Guard, GuardedState
from trimaran_testing.sim.host import Host, SimulatedJobs
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.shared_log import BELL_US, LogCalls
from trimaran_testing.sim.violation import Violation


class SharedHost(Host):
    log: Logger
    _exchange: SharedExchange

    def _open(self) -> StoreJobs:
        log, state = SimulatedDisk().open()
        log_jobs, state_jobs, snapshot_jobs = (SimulatedJobs(self, self.life, in_place=False) for _ in range(3))
        observed = GuardedState(state, Guard(), partial(self.world.observer.saved, self))  # memory has no faults
        return StoreJobs(log, observed, log_jobs, state_jobs, snapshot_jobs)

    def _load(self, stores: StoreJobs) -> Member:
        world, random = self.world, self.random
        shared = world.shared_log
        loaded = first_load(shared)
        install_snapshot(stores, loaded)
        machine = Machine(stores.state)
        for _ in machine.load_slices():
            pass
        calls = partial(LogCalls, self, self.life)
        jobs = SharedJobs(calls(appends=True), calls(), calls(BELL_US), calls())
        config = world.weather.config
        order = SharedOrder(
            random.getrandbits(63) | 1,
            shared,
            jobs,
            loaded,
            config,
            random,
            SnapshotPace(random.choice((300, 3_000, 30_000)), 0.0),
            gather_threshold=random.choice((1, 2, 16)),
        )
        return Member(config, order, machine, random=random, now=self.now(), host=self, replication=RemoteLog())

    def _connect(self) -> None:
        order = self.member.order
        assert isinstance(order, SharedOrder)
        self.log = _TracingLogger(self)
        self._exchange = SharedExchange(self, order, self._store_work)

    def _notice_applied(self) -> None:
        index = self.member.machine.applied_index
        if self.member.machine is not self.machine_before:
            self.machine_before = self.member.machine
        elif index < self.seen_applied:
            raise Violation("state machine safety", f"{self} went back from entry {self.seen_applied} to {index}")
        if index > self.world.shared_log.last:
            raise Violation("state machine safety", f"{self} has applied entry {index}, which the log does not have")
        if index != self.seen_applied:
            self.world.observer.checkpoints(self)
        self.seen_applied = index

    # What the exchange needs from its owner.

    def in_turn(self, job: Any) -> None:
        self._persistence.in_turn(job)

    def after(self, seconds: float, work: Callable[[], None]) -> None:
        self.world.loop.after(round(seconds * SECOND_US), self.enter, self.life, work)

    def publish_again(self) -> None:
        self._publication.again()

    def order_failed(self, error: Exception) -> None:
        raise Violation("no unexpected failure", f"{self}: {error!r}") from error

    # What the turns and persistence need.

    def send(self) -> None:
        self._exchange.send()

    def members_changed(self, members: Membership) -> None:
        self._exchange.follow(members)

    def claim(self, meta: SnapshotMeta) -> SnapshotContent:
        return self._exchange.claim(meta)


class _TracingLogger:
    """Writes log lines to the run's trace."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def info(self, event: str, **values: Any) -> None:
        self._host.world.trace(event, self._host, values or "")

    def debug(self, event: str, **values: Any) -> None:
        self.info(event, **values)

    def warning(self, event: str, **values: Any) -> None:
        self.info(event, **values)

    def error(self, event: str, **values: Any) -> None:
        self.info(event, **values)
