"""A node: one member with its stores, threads, links to other members, and its loop.

persistence.py decides when something is written and what waits for it. This module adds the threads, the clock and the
links.

Order. The log is durable before anything is applied. The state store may lag behind: its batches contain their applied
index, and the log is kept until the state is synced up to it. Failures. If a store fails, the node ends: nothing is
retried, all waiting requests get an error, and `run` raises. Only a damaged state is repaired (engine.Recovery).
"""

from __future__ import annotations

import itertools
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any

import trio

from trimaran.api import errors
from trimaran.api.call import Method
from trimaran.api.learner_policy import LearnerMode
from trimaran.api.messages import AlarmType
from trimaran.disk.cleaners import CleanerGuard
from trimaran.hooks.discovery import import_plugin
from trimaran.hooks.frontend import Condition, Frontend
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.log import Logger
from trimaran.hooks.order import OrderPlugin
from trimaran.hooks.transport import KnownPeer
from trimaran.member.base.condition import Use
from trimaran.member.base.request_trace import RequestTraces
from trimaran.member.duties.incarnation import record_incarnation
from trimaran.member.duties.progress import ProgressMonitor
from trimaran.member.duties.publication import Publication
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran.member.member import Member
from trimaran.member.parts.lease_expiry import LEASE_TICK_S, checkpoint_leases
from trimaran.member.parts.log_deadlines import LogDeadlines
from trimaran.member.pipeline.direct_reads import DirectReads
from trimaran.member.services import cluster, kv, lease, watch
from trimaran.metrics.family import Family
from trimaran.metrics.member import MemberMetrics
from trimaran.order import SnapshotMeta
from trimaran.platforms import require_posix
from trimaran.runtime.base.config import AUTO, ConfigError, NodeConfig
from trimaran.runtime.base.host import TrioHost
from trimaran.runtime.base.waiting import run_steps, wait_for
from trimaran.runtime.cluster.engine import Engine, Recovery, Resources
from trimaran.runtime.cluster.start import ConsensusEngine
from trimaran.runtime.failure import Failures
from trimaran.runtime.hosting.auth import OpenedPlugins, make_providers, open_plugins
from trimaran.runtime.hosting.policy import Policies, open_policies
from trimaran.runtime.interface import NodeStatus, Timers
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.links.plaintext_join import refuse_plaintext_join
from trimaran.runtime.parts import Frontends, Parts, Services, Tasks
from trimaran.runtime.storage.disk_monitor import DiskMonitor
from trimaran.runtime.storage.identity import warn_if_replaced
from trimaran.runtime.storage.persistence import Persistence, SnapshotContent
from trimaran.runtime.storage.spool import Spool
from trimaran.runtime.storage.stores import StoreWork, open_stores
from trimaran.runtime.turn import Turn
from trimaran.state.membership import MemberInfo, Membership

#: How long a stop waits until the last proposals (lease checkpoints) are written, in seconds.
_STOP_S = 5.0
#: How long opening and closing an embedded store wait for a compaction, which short runs would otherwise never finish.
_COMPACT_AT_OPEN_S = 2.0
_COMPACT_AT_CLOSE_S = 5.0
#: How long a new leader of a shared log delays its start for the leases that have ended while no member was running.
_EXPIRE_AT_OPEN_S = 10.0
#: A tick of a busy member may be this late. Any further delay does not count against leases.
_USUAL_LATENESS_S = 0.1
_REPAIRING = "the member is repairing its state"
_QUORUM_ADVICE = "this member waits for a quorum: start the other members"

_MakeTasks = Callable[["Node", StoreWork], Tasks]


class Node(Failures):
    """A running member, confined to the trio thread that called `open_node`. interface.py has its public part."""

    def __init__(
        self,
        parts: Parts[Node],
        resources: Resources,
        engine: Engine,
        member: Member,
        services: Services,
        policies: Policies,
        auth: OpenedPlugins | PluginError,
        make_tasks: _MakeTasks | None,
    ) -> None:
        """Raises PluginError if auth plugins are needed and missing."""
        config, stores, host, log = resources.config, resources.stores, resources.host, resources.host.log
        super().__init__(config, member, host, stores.data_dir)
        needs_auth = policies.enforces or member.machine.auth.enabled
        self._auth = make_providers(auth, self, log, parts.passwords, needed=needs_auth)
        self._parts = parts
        self.engine = engine
        self.host = host
        self.peers = resources.peers
        self.max_request_bytes = config.max_request_bytes
        self.storage_summary = stores.summary
        self.frontends: list[Frontend] = []
        self._stores = stores
        self._nursery: trio.Nursery | None = None
        self._publication: Publication | None = None
        self.now = host.now
        spool_dir = config.data_dir if stores.data_dir is not None else config.state_cache_dir
        self._persistence = Persistence(member, stores, self)
        self._turn = Turn(member, self._persistence, self._signal, self)
        #: See hooks.frontend.Served.
        self.at_turn_end = self._turn.at_end
        self.with_turn = self._turn.with_work
        stores.arrivals.run = self.arrive
        member.value_reads.response_bytes_max = host.system.memory_bytes() // 2
        if stores.reads_on_thread:
            member.value_reads.read_records = stores.read_records
        self._bug: Exception | None = None
        store_work = StoreWork(stores, Spool(spool_dir, stores.wrappers, host.system), self._persistence)
        self.recovery: Recovery = parts.recovery(self, resources, self._persistence, store_work.files)
        self._exchange = engine.connect(self, resources, store_work)
        self.reclaimer = parts.reclaimer(member, stores, store_work, self.in_turn)
        self.space = parts.space_keeper(member, stores, store_work)
        self.disk = DiskMonitor(member, stores.data_dir, store_work.files, self._files_lost)
        self.policies = policies
        self.pipeline = policies.make_pipeline(member, self._auth, self.arrive)
        for service in (cluster, kv, lease, watch):
            self.pipeline.serve(service.handlers(member))
        self.pipeline.serve(parts.auth_service(self.pipeline))
        self.pipeline.serve(parts.maintenance_service(self.pipeline, store_work))
        services.serve(self.pipeline, self)
        self.methods: Mapping[str, Method] = self.pipeline.methods
        self.corruption = parts.corruption_check(member, log, self.recovery.is_enabled)
        self.versions = VersionKeeper(member)
        self.versions.on_change = lambda version: log.info("cluster_version", version=str(version))
        hand_over = partial(self.start_soon, self._exchange.hand_over, config.election_timeout_s)
        disk = self._persistence if engine.stores_data else None
        self.progress = ProgressMonitor(member, disk, hand_over, self._writes_changed)
        self.tasks = None if make_tasks is None else make_tasks(self, store_work)

    @property
    def metrics(self) -> MemberMetrics:
        return self.member.metrics

    @property
    def timers(self) -> Timers:
        return self.member.timers

    @property
    def client_urls(self) -> Sequence[str]:
        return self.frontends[0].urls if self.config.listen_client_urls else ()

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
            storage=self.storage_summary if self.engine.stores_data else None,
        )

    @property
    def installing(self) -> bool:
        """Whether a received snapshot is being installed."""
        return self._persistence.installing

    # Used by frontends (hooks.frontend.Served).

    def client(self, peer: str, *, token: str = "", common_name: str = "") -> AbstractAsyncContextManager[Any]:
        return self._parts.caller_client(self, self.pipeline, peer, {"token": token} if token else {}, common_name)

    def version(self) -> Mapping[str, str]:
        member = self.member
        return {
            "etcdserver": self.pipeline.api_version,
            "etcdcluster": str(member.machine.version.current),
            "storage": str(member.storage_version),
        }

    def raft_status(self) -> Mapping[str, Any]:
        return self._parts.raft_status(self.member.order.status())

    def health(self) -> tuple[bool, str]:
        member = self.member
        if member.stopped is not None:
            return False, member.stopped.text
        if not member.allows(Use.CALL):
            return False, _REPAIRING
        if not member.has_leader:
            return False, "RAFT NO LEADER"
        if member.machine.alarms.no_space:
            return False, "ALARM NOSPACE"
        problem = self._write_problem()
        return not problem, problem

    def _write_problem(self) -> str:
        gate = self.member.gate
        return self.progress.problem or self.policies.problem or (gate.reason if gate.is_refusing else "")

    def condition(self) -> Condition:
        member = self.member
        active = sorted({alarm for alarm, _ in member.machine.alarms.active()})
        stopped = "" if member.stopped is None else member.stopped.text
        alarms = [AlarmType.Name(alarm) for alarm in active]
        is_repairing = not member.allows(Use.CALL)
        return Condition(alarms, member.has_leader, member.is_learner, stopped, self._write_problem(), is_repairing)

    def figures(self) -> Sequence[Family]:
        of_plugins = self.policies.metrics(self._stores.collectors.all())
        return [*self._parts.metrics(self), *of_plugins, *(self.tasks.metrics() if self.tasks else ())]

    def follow(self) -> RequestTraces:
        return self.member.start_tracing(time.time_ns)

    def direct_reader(self) -> Callable[[bytes], bytes | None]:
        reads = DirectReads(self.pipeline)
        self.at_turn_end(reads.publish)
        reads.publish()
        return reads.get

    # The loop.

    async def run(self) -> None:
        """Run turns until cancelled. Raises NodeError if a store has failed or the member was removed."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._turn.running = True
            nursery.start_soon(self._tick)
            self.policies.serve(nursery)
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
            if (damage := self._stores.damage) is not None:
                self.member.fail(damage)

    def _note_lateness(self, late_s: float, now: float) -> None:
        metrics = self.metrics
        metrics.lateness_s.observe(late_s)
        metrics.lateness_max_s = max(metrics.lateness_max_s, late_s)
        longest = self.member.activity.take_longest()
        if self.host.slowness.ticked(late_s, now, *longest) and self.member.is_leader:
            metrics.heartbeat_failures += 1

    # Used by the turn (turn.TurnOwner).

    def send(self) -> None:
        self._exchange.send()

    def members_changed(self, members: Membership) -> None:
        self._stores.log_worker.may_block = len(members) == 1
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
        """The peer port's response to a GET; None for an unknown path."""
        if path == "/version":
            return self.version()
        return self._parts.members_page(self.member.machine.members) if path == "/members" else None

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
        """Run a task until it ends or the node does."""
        assert self._nursery is not None, "the node is not running yet"
        self._nursery.start_soon(task, *args)

    # Logged events.

    def _writes_changed(self, problem: str) -> None:
        if problem:
            self.log.error("writes_stalled", reason=problem, next_step=self.engine.stall_advice)
        else:
            self.log.info("writes_resumed")

    # Start and stop.

    async def publish(self) -> None:
        """Wait until a leader is known and has committed, and this member's name and URLs are published."""
        published = trio.Event()
        urls = self.config.advertise_client_urls or self.client_urls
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
        self.policies.compare()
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

    async def settle_leases(self) -> None:
        """End the leases whose time has run out since the last run, and store the deadlines of the others.

        If an alarm prevents the expiry, the node starts anyway, so that it can be disarmed. Requests for their keys fail.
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

    async def check_own_hash(self) -> None:
        """Compare this member's data with the others' before it serves clients. If it differs, it is repaired or stops."""
        await run_steps(self.corruption.check_own())

    def close_persistence(self) -> None:
        self._persistence.close()

    async def close_auth(self) -> None:
        await self._auth.close()

    async def stop(self) -> None:
        """Save the remaining time of leases and everything applied, then end waiting requests with "server stopped"."""
        if self.config.is_embedded:
            with trio.move_on_after(_COMPACT_AT_CLOSE_S):
                await wait_for(self.space.when_idle)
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


def _engine(config: NodeConfig, order: OrderPlugin, parts: Parts[Node]) -> Engine:
    if not order.open_consensus:
        return parts.shared_log()
    if config.state_cache_dir is not None:
        raise ConfigError(f"--state-cache-dir is for a shared log; with --order {order.name}, use --data-dir")
    if config.initial_cluster_state == AUTO or config.remove_dead_members_after:
        return parts.auto_join()
    return ConsensusEngine()


@asynccontextmanager
async def open_node(
    config: NodeConfig, *, plugins: Plugins | None = None, log: Logger | None = None
) -> AsyncIterator[Node]:
    """Open the data directory, load the member, wait for a leader, serve; at the end, stop in order and close.

    The body runs once the member has a leader and its listeners accept calls. StorageError, PluginError and
    FrontendError are raised before the body. If a store fails, the body is cancelled and NodeError is raised.
    Exceptions of the body are raised unchanged.
    """
    require_posix("an embedded node")
    plugins = plugins or Plugins()
    if log is None:
        import structlog  # imported here: embedders that pass a logger do not need it

        log = structlog.get_logger("trimaran", member=config.name)
    parts: Parts[Node] = import_plugin("kernel", "parts")
    order = plugins.order(config.order)
    make_options(order, config.order_options)  # a mistake in them must not leave a data directory behind
    engine = _engine(config, order, parts)
    config = engine.configure(config, plugins, log)
    services = parts.services(config, plugins, log)
    make_tasks = parts.tasks(config, plugins, log) if config.tasks else None
    async with open_policies(config, plugins, log, parts.observers) as policies:
        warn_if_replaced(config.data_dir, log)
        stores = open_stores(config, plugins, log, to_serve=True)
        # Without a store on disk, as over a shared log, the directory may still have a host's locks and settings.
        guard = CleanerGuard(config.data_dir)
        try:
            if config.auto_tls or config.peer_auto_tls:
                config = parts.self_signed(config)
            serves_clients = config.listen_client_urls or len(config.frontends) > 1
            frontends = parts.frontends(config, plugins) if serves_clients else None
            auth = open_plugins(config, plugins, log, policies)
            initial = [KnownPeer(0, url) for urls in config.initial_peer_urls().values() for url in urls]
            peers = Peers(config, plugins, log, initial if config.clustered else ())
            peers.is_encrypted = stores.wrappers.encrypts
            try:
                host = TrioHost(config, log, parts.slowness)
                resources = Resources(
                    config, order, stores, peers, host, host.system.random, plugins, parts.repairs, parts.send_state
                )
                async with _running(parts, resources, engine, frontends, auth, services, policies, make_tasks) as node:
                    yield node
            finally:
                peers.close()
        finally:
            guard.close()
            with trio.CancelScope(shield=True):
                await stores.close()


@asynccontextmanager
async def _running(
    parts: Parts[Node],
    resources: Resources,
    engine: Engine,
    frontends: Frontends | None,
    auth: OpenedPlugins | PluginError,
    services: Services,
    policies: Policies,
    make_tasks: _MakeTasks | None,
) -> AsyncIterator[Node]:
    config, peers, log = resources.config, resources.peers, resources.host.log
    try:
        async with trio.open_nursery() as nursery, engine.start(resources, nursery) as member:
            is_joining = engine.stores_data and not member.machine.members
            if is_joining and resources.stores.data_dir is not None:
                await refuse_plaintext_join(config, peers)
            # Data that arrives in a snapshot has been verified already.
            has_old_data = engine.stores_data and member.machine.applied_index > 0
            node = Node(parts, resources, engine, member, services, policies, auth, make_tasks)
            services.attach(member, node.frontends, node.figures)
            parts.duties(member, node.corruption, node.versions, resources.stores, log)
            node.progress.start()
            node.reclaimer.start()
            node.space.start()
            node.disk.start()
            if peers.incarnation:
                record_incarnation(member, peers.incarnation, lambda: log.info("incarnation_recorded"))
            try:
                if frontends is not None:
                    frontends.open(node)
                nursery.start_soon(node.run)
                await node.publish()
                await node.settle_leases()
                node.disk.remember_files()
                if config.initial_corrupt_check and len(member.machine.members) > 1 and has_old_data:
                    is_large = member.used_bytes > resources.stores.value_cache_bytes  # reading it may take minutes
                    if is_large and not node.corruption.is_blamed:
                        nursery.start_soon(node.check_own_hash)
                    else:
                        await node.check_own_hash()
                while not member.allows(Use.CALL):
                    await wait_for(member.next_condition)
                if member.removed:  # removed members can still elect a leader, but it is about to fail
                    await trio.sleep_forever()
                if config.is_embedded:
                    node.space.check()
                    with trio.move_on_after(_COMPACT_AT_OPEN_S):
                        await wait_for(node.space.when_idle)
                for frontend in node.frontends:
                    nursery.start_soon(frontend.serve)
                if node.tasks is not None:
                    node.tasks.start(nursery)
                try:
                    yield node
                finally:
                    if node.tasks is not None:
                        await node.tasks.stop()
                with trio.CancelScope(shield=True):
                    await node.stop()
                nursery.cancel_scope.cancel()
            finally:
                member.stop(errors.Stopped())
                node.close_persistence()
                if frontends is not None:
                    frontends.close()
                with trio.CancelScope(shield=True):
                    await node.close_auth()
    except BaseExceptionGroup as group:
        raise _only(group) from None


def _only(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """The only exception in a nested group of one. Callers must not depend on the nurseries inside."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error
