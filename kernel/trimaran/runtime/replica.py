"""A replica: one member with its stores, threads, links to other members, access control, and its loop.

It is all that the kernel runs: it has no RPCs, and no listener for clients. trimaran_server builds a node around one, and
docs/examples/replicas_alone.py uses three without that.

persistence.py decides when something is written and what waits for it. This module adds the threads, the clock and the
links.

Order. The log is durable before anything is applied. The state store may lag behind: its batches contain their applied
index, and the log is kept until the state is synced up to it. Failures. If a store fails, the replica ends: nothing is
retried, all waiting requests get an error, and `open_replica` raises. Only a damaged state is repaired (cluster/recovery.py).
"""

from __future__ import annotations

import itertools
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio

from trimaran.api import errors
from trimaran.api.learner_policy import LearnerMode
from trimaran.disk.cleaners import CleanerGuard
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.hooks.log import Logger
from trimaran.hooks.transport import KnownPeer
from trimaran.member.base.condition import Use
from trimaran.member.duties.incarnation import record_incarnation
from trimaran.member.duties.progress import ProgressMonitor
from trimaran.member.duties.publication import Publication
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran.member.member import Member
from trimaran.member.parts.lease_expiry import LEASE_TICK_S, checkpoint_leases
from trimaran.member.parts.log_deadlines import LogDeadlines
from trimaran.order import SnapshotMeta
from trimaran.runtime.access.auth import make_providers, open_plugins
from trimaran.runtime.access.passwords import OpenedPlugins
from trimaran.runtime.access.policy import Policies
from trimaran.runtime.base.config import AUTO, ConfigError, NodeConfig
from trimaran.runtime.base.host import TrioHost
from trimaran.runtime.base.waiting import wait_for
from trimaran.runtime.cluster.damage import is_blamed
from trimaran.runtime.cluster.engine import Engine
from trimaran.runtime.cluster.recovery import Recovery
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.cluster.start import ConsensusEngine
from trimaran.runtime.failure import Failures
from trimaran.runtime.interface import NodeStatus
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.links.plaintext_join import refuse_plaintext_join
from trimaran.runtime.storage.disk_monitor import DiskMonitor
from trimaran.runtime.storage.identity import warn_if_replaced
from trimaran.runtime.storage.persistence import Persistence, SnapshotContent
from trimaran.runtime.storage.spool import Spool
from trimaran.runtime.storage.stores import Stores, StoreWork, open_stores
from trimaran.runtime.turn import Turn
from trimaran.state.membership import MemberInfo, Membership

#: How long a stop waits until the last proposals (lease checkpoints) are written, in seconds.
_STOP_S = 5.0
#: How long a new leader of a shared log delays its start for the leases that have ended while no member was running.
_EXPIRE_AT_OPEN_S = 10.0
#: A tick of a busy member may be this late. Any further delay does not count against leases.
_USUAL_LATENESS_S = 0.1
#: Settings that are off by default, and that only the server implements.
_FOR_THE_SERVER = (
    *("admission", "observers", "services", "tasks", "tiebreaker"),
    *("auto_compaction_retention", "remove_dead_members_after", "state_cache_dir", "auto_tls", "peer_auto_tls"),
)
_QUORUM_ADVICE = "this member waits for a quorum: start the other members"


class Replica(Failures):
    """A running member, confined to the trio thread that called `open_replica`.

    Attributes:
        access: identifies and authorizes callers. `member.propose` trusts its caller to have asked it.
        nursery: for tasks that last as long as the replica.
        peer_pages: the peer port's response to a GET of a path; None for an unknown one.
    """

    def __init__(
        self,
        resources: Resources,
        engine: Engine,
        member: Member,
        policies: Policies,
        auth: OpenedPlugins | PluginError,
        nursery: trio.Nursery,
    ) -> None:
        """Raises PluginError if auth plugins are needed and missing."""
        config, stores, host, log = resources.config, resources.stores, resources.host, resources.host.log
        super().__init__(config, member, host, stores.data_dir)
        self.auth = make_providers(auth, self, log, needed=policies.enforces or member.machine.auth.enabled)
        self.engine = engine
        self.host = host
        self.peers = resources.peers
        self.stores = stores
        self.nursery = nursery
        self.now = host.now
        self.peer_pages: Callable[[str], Any] = lambda _path: None
        self._loop_nursery: trio.Nursery | None = None
        self._publication: Publication | None = None
        self._bug: Exception | None = None

        self._persistence = Persistence(member, stores, self)
        self._turn = Turn(member, self._persistence, self._signal, self)
        #: See hooks.frontend.Served.
        self.at_turn_end = self._turn.at_end
        self.with_turn = self._turn.with_work
        stores.arrivals.run = self.arrive
        member.value_reads.response_bytes_max = host.system.memory_bytes() // 2
        if stores.reads_on_thread:
            member.value_reads.read_records = stores.read_records

        spool_dir = config.data_dir if stores.data_dir is not None else config.state_cache_dir
        spool = Spool(spool_dir, stores.wrappers, host.system)
        self.store_work = StoreWork(stores, spool, self._persistence)
        self.disk = DiskMonitor(member, stores.data_dir, spool, self._files_lost)
        self.recovery = Recovery(
            self,
            resources,
            self._persistence,
            spool,
            self.disk,
            lambda reason: self.engine.repair(self, resources, reason),
            self.start_soon,
            stores_data=engine.stores_data,
        )
        self._exchange = engine.connect(self, resources, self.store_work)

        self._policies = policies
        self.access = policies.control_access(member, self.auth, self.arrive)
        self.versions = VersionKeeper(member)
        self.versions.on_change = lambda version: log.info("cluster_version", version=str(version))
        hand_over = partial(self.start_soon, self._exchange.hand_over, config.election_timeout_s)
        disk = self._persistence if engine.stores_data else None
        self.progress = ProgressMonitor(member, disk, hand_over, self._writes_changed)

    def status(self) -> NodeStatus:
        member, order = self.member, self.member.order
        return NodeStatus(
            member_id=member.id,
            cluster_id=member.cluster_id,
            leader_id=order.leader,
            role=order.role,
            is_learner=member.is_learner,
            learner_mode=member.learner_mode,
            term=order.term,
            commit_index=order.commit,
            applied_index=member.machine.applied_index,
            revision=member.store.revision,
            keys=len(member.store.index.live),
            peer_urls=self.peers.urls,
            storage=self.stores.summary if self.engine.stores_data else None,
        )

    @property
    def installing(self) -> bool:
        """Whether a received snapshot is being installed."""
        return self._persistence.installing

    # The loop.

    async def _run(self) -> None:
        """Run turns until cancelled. Raises NodeError if a store has failed or the member was removed."""
        async with trio.open_nursery() as nursery:
            self._loop_nursery = nursery
            self._turn.running = True
            nursery.start_soon(self._tick)
            self._policies.serve(nursery)
            try:
                await self._turns()
            finally:
                self._turn.running = False

    async def _turns(self) -> None:
        while True:
            await self._signal.wait()
            if self._bug is not None:
                raise self._bug
            self._turn.take()
            if self._failure is not None:
                raise self._failure

    def arrive(self, work: Callable[[], None]) -> None:
        """Run work that another thread has brought, and the turn that it needs. Called outside any task, where an
        exception would end the whole trio program: the loop raises it.
        """
        try:
            self._turn.with_work(work)
        except Exception as error:
            self._bug = error
            self._signal.set()

    async def _tick(self) -> None:
        """Advance the member's time. After a pause of the process this is one tick, however long the pause was."""
        parts = math.ceil(round(self.config.heartbeat_interval_s / LEASE_TICK_S, 6))
        interval_s = self.config.heartbeat_interval_s / parts
        for number in itertools.count(1):
            due = trio.current_time() + interval_s
            await trio.sleep_until(due)
            now = trio.current_time()
            self._note_lateness(now - due, now)
            stalled_s = max(0.0, now - due - _USUAL_LATENESS_S)
            if number % parts:
                self.member.tick_leases(now, stalled_s)
                continue
            self.member.tick(now, stalled_s)
            if (damage := self.stores.damage) is not None:
                self.member.fail(damage)

    def _note_lateness(self, late_s: float, now: float) -> None:
        metrics = self.member.metrics
        metrics.lateness_s.observe(late_s)
        metrics.lateness_max_s = max(metrics.lateness_max_s, late_s)
        longest = self.member.activity.take_longest()
        if self.host.slowness.ticked(late_s, now, *longest) and self.member.is_leader:
            metrics.heartbeat_failures += 1

    # Used by the turn (turn.TurnOwner).

    def send(self) -> None:
        self._exchange.send()

    def members_changed(self, members: Membership) -> None:
        self.stores.log_worker.may_block = len(members) == 1
        self._exchange.follow(members)

    def state_failed(self, error: BaseException) -> None:
        if not self.failed:
            self.store_failed("state", error if isinstance(error, Exception) else RuntimeError(repr(error)))

    # Used by the persistence (persistence.PersistenceOwner).

    def wake(self) -> None:
        self._signal.set()

    def store_failed(self, which: str, error: Exception) -> None:
        if which == "state" and self.recovery.is_damage(error):
            self.recovery.begin(error)
        else:
            super().store_failed(which, error)

    def claim(self, meta: SnapshotMeta) -> SnapshotContent:
        return self._exchange.claim(meta)

    def log_written(self, took_s: float, entries: int, at: float) -> None:
        self.host.slowness.written(took_s, entries, at)
        self.progress.written(took_s)

    def log_truncated(self, index: int) -> None:
        self.log.debug("log_cut", index=index)

    def installed(self, index: int) -> None:
        if self._publication is not None:
            self._publication.propose()
        self.log.info("snapshot_installed", index=index, revision=self.member.store.revision)

    def in_turn(self, job: Callable[[], None]) -> None:
        self._persistence.in_turn(job)

    def flush_state(self) -> None:
        self._persistence.flush_state()

    # Used by the exchange with other members (exchange.ExchangeOwner, and the shared log's).

    def page(self, path: str) -> Any:
        return self.peer_pages(path)

    def publish_again(self) -> None:
        """The cluster has forgotten this member."""
        if self._publication is not None:
            self._publication.again()

    def after(self, seconds: float, work: Callable[[], None]) -> None:
        """Run `work` later, and the turn that it needs."""
        self.start_soon(self._after, seconds, work)

    async def _after(self, seconds: float, work: Callable[[], None]) -> None:
        await trio.sleep(seconds)
        self.arrive(work)

    def start_soon(self, task: Callable[..., Awaitable[None]], *args: object) -> None:
        """Run a task until it ends or the replica does."""
        assert self._loop_nursery is not None, "the replica is not running yet"
        self._loop_nursery.start_soon(task, *args)

    # Logged events.

    def _writes_changed(self, problem: str) -> None:
        if problem:
            self.log.error("writes_stalled", reason=problem, next_step=self.engine.stall_advice)
        else:
            self.log.info("writes_resumed")

    # Start and stop.

    async def start(self, client_urls: Sequence[str] = ()) -> None:
        """Run the loop, and wait until a leader has committed this member's name and `client_urls`."""
        self.versions.start()
        self.progress.start()
        self.disk.start()
        if self.peers.incarnation:
            record_incarnation(self.member, self.peers.incarnation, lambda: self.log.info("incarnation_recorded"))
        self.nursery.start_soon(self._run)
        if (saved_index := self.stores.saved_index) is not None:
            saved_index.delete()
        await self._publish(client_urls)
        await self._settle_leases()
        self.disk.remember_files()
        if saved_index is not None:
            self.nursery.start_soon(saved_index.verify, self.member)

    async def _publish(self, urls: Sequence[str]) -> None:
        published = trio.Event()
        info = MemberInfo(self.member.id, self.config.name, (), tuple(urls), policy=self.config.learner_policy)
        if self.config.is_for_commands and (known := await self._last_published()) and known.name:
            info = info._replace(name=known.name, client_urls=known.client_urls)
        self._publication = Publication(
            self.member,
            info,
            published.set,
            lambda error: self.log.warning("publish_failed", error=error.text, next_step=_QUORUM_ADVICE),
        )
        # A joining member waits for its first snapshot: once published, it could not start again without data.
        if self.member.machine.members or not self.engine.stores_data:
            self._publication.propose()
        await published.wait()
        self._policies.compare()
        # A learner refuses most requests, so a member that is about to be promoted does not serve yet.
        is_promoted_soon = self._rejoins and self.config.learner_policy.mode is LearnerMode.AUTO_PROMOTE
        while is_promoted_soon and self.member.is_learner:  # noqa: ASYNC110 - once per join
            await trio.sleep(self.config.heartbeat_interval_s)

    async def _last_published(self) -> MemberInfo | None:
        """What a lone member last published. Waits for the log's replay: after a crash, it may exist only there."""
        member = self.member
        while member.allows(Use.READ) and not member.is_current:  # noqa: ASYNC110 - once per start
            await trio.sleep(self.config.heartbeat_interval_s / 10)
        return member.machine.members.get(member.id)

    async def _settle_leases(self) -> None:
        """End the leases whose time has run out since the last run, and store the deadlines of the others.

        If an alarm prevents the expiry, the replica starts anyway, so that it can be disarmed. Requests for their keys fail.
        """
        member, overdue = self.member, self.member.overdue_leases
        if overdue.has_any() and (error := await wait_for(partial(overdue.wait, None))) is not None:
            self.log.warning("leases_not_expired", reason=error.text)
        if self.config.is_embedded and member.is_alone and member.lease_timers.primary:
            # If one of these fails, the regular check of the version and the next checkpoint make up for it.
            await wait_for(self.versions.raise_alone)
            await wait_for(member.elapsed_time.save_all)
        if isinstance(member.elapsed_time, LogDeadlines):
            await self._settle_shared_leases(member.elapsed_time)

    async def _settle_shared_leases(self, deadlines: LogDeadlines) -> None:
        """The leader ends them. A follower waits only briefly: after an outage, a leader that has kept running does not."""
        member, overdue = self.member, deadlines.overdue()
        patience_s = _EXPIRE_AT_OPEN_S if member.is_leader else 2 * self.config.election_timeout_s
        with trio.move_on_after(patience_s) as waiting:
            for each in overdue:
                # One that has lost its deadline was renewed in time.
                while member.machine.lessor.get(each.id) is each and each.deadline is not None:  # noqa: ASYNC110
                    await trio.sleep(LEASE_TICK_S / 10)
        if waiting.cancelled_caught and member.is_leader:
            self.log.warning("leases_not_expired", reason=f"their expiry was not written within {patience_s:g} s")
        if self.config.is_embedded and member.lease_timers.primary:
            await wait_for(deadlines.save_all)

    async def stop(self) -> None:
        """Save the remaining time of leases and everything applied, then end waiting requests with "server stopped"."""
        with trio.move_on_after(_STOP_S):
            if self.host.log_clock is not None and len(self.member.machine.lessor):
                await wait_for(self.host.log_clock.refresh)
            await wait_for(partial(checkpoint_leases, self.member.lease_expiry))
            await self._exchange.hand_over(self.config.election_timeout_s)
            self.member.end_streams(errors.Stopped())  # while their services can still undo their writes
            while self.member.proposals.has_undoable and self.member.expects_leader:
                await trio.sleep(self.member.config.heartbeat_s)
                self.member.end_streams(errors.Stopped())
            await self._exchange.finish()
        # First stop accepting writes: under load there would always be more to save.
        self.member.stop(errors.Stopped())
        self._signal.set()
        self.flush_state()
        await wait_for(self._persistence.when_saved)
        await self._save_index()

    async def _save_index(self) -> None:
        stores, member = self.stores, self.member
        if stores.saved_index is None or stores.checked is None or self.failed or member.removed or is_blamed(member):
            return
        # An entry that is being applied in slices has changed the index, but nothing else yet.
        is_at_rest = self._persistence.is_idle and not (member.holds or member.unsaved or member.store.retired)
        if is_at_rest and self._persistence.is_state_usable:
            data = stores.saved_index.capture(
                member.store, stores.checked, loads_values=stores.loads_values(member.used_bytes)
            )
            if data is not None:
                await stores.log_worker.run(partial(stores.saved_index.write, data))

    def halt(self) -> None:
        """End the waiting requests immediately, and save nothing more. Can be repeated, and follow `stop`."""
        self.member.stop(errors.Stopped())
        self._persistence.close()


@asynccontextmanager
async def opened_stores(config: NodeConfig, plugins: Plugins, log: Logger) -> AsyncIterator[Stores]:
    """Open the data directory and the storage plugins for the block. Raises StorageError, PluginError."""
    warn_if_replaced(config.data_dir, log)
    stores = open_stores(config, plugins, log, to_serve=True)
    # Without a store on disk, as over a shared log, the directory may still have a host's locks and settings.
    # A state cache there takes an exclusive lock, which protects it as well.
    is_cache = config.state_cache_dir is not None and config.state_cache_dir.resolve() == config.data_dir.resolve()
    guard = None if is_cache else CleanerGuard(config.data_dir)
    try:
        yield stores
    finally:
        if guard is not None:
            guard.close()
        with trio.CancelScope(shield=True):
            await stores.close()


@asynccontextmanager
async def open_replica(
    config: NodeConfig, plugins: Plugins, stores: Stores, policies: Policies, engine: Engine | None = None
) -> AsyncIterator[Replica]:
    """Open the auth and transport plugins, and load, found or join the member.

    Without `engine`, the replica runs alone, and refuses settings that only the server implements. The server passes an
    engine, whose `configure` it has called before it opened the stores.

    The body calls `start`, and for a clean end `stop`. Raises a StartupError before the body. If a store fails, the body is
    cancelled and NodeError is raised. Exceptions of the body are raised unchanged.
    """
    log, engine = policies.log, engine or _engine_without_server(config, plugins)
    auth = open_plugins(config, plugins, log, policies)
    initial = [KnownPeer(0, url) for urls in config.initial_peer_urls().values() for url in urls]
    peers = Peers(config, plugins, log, initial if config.clustered else ())
    try:
        peers.is_encrypted = stores.wrappers.encrypts
        host = TrioHost(config, log)
        resources = Resources(config, plugins.order(config.order), stores, peers, host, host.system.random, plugins)
        async with trio.open_nursery() as nursery, engine.start(resources, nursery) as member:
            is_joining = engine.stores_data and not member.machine.members
            if is_joining and stores.data_dir is not None:
                await refuse_plaintext_join(config, peers)
            replica = Replica(resources, engine, member, policies, auth, nursery)
            try:
                yield replica
                nursery.cancel_scope.cancel()
            finally:
                replica.halt()
                with trio.CancelScope(shield=True):
                    await replica.auth.close()
    except BaseExceptionGroup as group:
        raise _only(group) from None
    finally:
        peers.close()


def _engine_without_server(config: NodeConfig, plugins: Plugins) -> Engine:
    """Raises ConfigError for a check, an audit log, a backup or the like, which would silently not run."""
    is_set = {name: bool(getattr(config, name)) for name in _FOR_THE_SERVER}
    is_set["order"] = not plugins.order(config.order).open_consensus
    is_set["initial_cluster_state"] = config.initial_cluster_state == AUTO
    if names := [name for name in is_set if is_set[name]]:
        raise ConfigError(f"a replica alone cannot follow its setting of {', '.join(names)}: open a node instead")
    return ConsensusEngine()


def _only(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """The only exception in a nested group of one. Callers must not depend on the nurseries inside."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
