"""A node: a replica with etcd's services, the request pipeline and the upkeep. lifecycle.py adds the plugins, and runs it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final

import trio

from trimaran.api.call import Method
from trimaran.api.messages import AlarmType
from trimaran.hooks.activity import log_text
from trimaran.hooks.frontend import Condition, Frontend
from trimaran.member.base.condition import Use
from trimaran.member.base.request_trace import RequestTraces
from trimaran.metrics.family import Family
from trimaran.runtime.base.waiting import run_steps, wait_for
from trimaran.runtime.interface import NodeStatus, Timers
from trimaran.runtime.replica import Replica
from trimaran_server.metrics import debug_vars
from trimaran_server.metrics.families import node_metrics
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.direct_reads import DirectReads
from trimaran_server.pipeline.policy import PipelinePolicies
from trimaran_server.services import auth, cluster, kv, lease, maintenance, watch
from trimaran_server.upkeep.duties import begin_duties, open_corruption_check
from trimaran_server.upkeep.reclaim import Reclaimer
from trimaran_server.upkeep.space_keeper import SpaceKeeper

#: How long opening and closing an embedded store wait for a compaction, which short runs would otherwise never finish.
_COMPACT_AT_OPEN_S = 2.0
_COMPACT_AT_CLOSE_S = 5.0
_REPAIRING: Final = "the member is repairing its state"


class Node:
    """Confined to the trio thread of its replica. trimaran.runtime.interface has its public part."""

    def __init__(self, replica: Replica, policies: PipelinePolicies) -> None:
        member, stores, store_work = replica.member, replica.stores, replica.store_work
        self.replica = replica
        self.member = member
        self.config = replica.config
        self.log = replica.log
        self.metrics = member.metrics
        self.max_request_bytes = self.config.max_request_bytes
        self.frontends: list[Frontend] = []
        self.task_metrics: Callable[[], Iterable[Family]] = tuple
        # These run for every request, so they are not wrapped in methods.
        self.at_turn_end = replica.at_turn_end
        self.with_turn = replica.with_turn
        self.arrive = replica.arrive

        self.reclaimer = Reclaimer(member, stores, store_work, replica.in_turn)
        self.space = SpaceKeeper(member, stores, store_work)
        self.policies = policies
        self.pipeline = policies.make_pipeline(replica.access)
        for service in (cluster, kv, lease, watch):
            self.pipeline.serve(service.handlers(member))
        self.pipeline.serve(auth.handlers(self.pipeline))
        self.pipeline.serve(maintenance.handlers(self.pipeline, store_work))
        self.methods: Mapping[str, Method] = self.pipeline.methods
        self.corruption = open_corruption_check(member, self.log, replica.recovery.is_enabled)
        # Data that arrives in a snapshot has been verified already.
        self._has_old_data = replica.engine.stores_data and member.machine.applied_index > 0

        replica.recovery.on_repaired = self.corruption.confirm
        replica.peer_pages = self._peer_page
        replica.host.slowness.describe = partial(described, with_keys=self.config.may_log_keys)

    @property
    def timers(self) -> Timers:
        return self.member.timers

    @property
    def client_urls(self) -> Sequence[str]:
        return self.frontends[0].urls if self.config.listen_client_urls else ()

    def status(self) -> NodeStatus:
        return self.replica.status()

    def _peer_page(self, path: str) -> Any:
        if path == "/version":
            return self.version()
        return debug_vars.members_page(self.member.machine.members) if path == "/members" else None

    # Used by frontends (hooks.frontend.Served).

    def client(self, peer: str, *, token: str = "", common_name: str = "") -> AbstractAsyncContextManager[Any]:
        from trimaran_server.callers.clients import frontend_client  # only now, because it imports the client

        return frontend_client(self, self.pipeline, peer, {"token": token} if token else {}, common_name)

    def version(self) -> Mapping[str, str]:
        member = self.member
        return {
            "etcdserver": self.pipeline.api_version,
            "etcdcluster": str(member.machine.version.current),
            "storage": str(member.storage_version),
        }

    def raft_status(self) -> Mapping[str, Any]:
        return debug_vars.raft_status(self.member.order.status())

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
        return self.replica.progress.problem or self.policies.problem or (gate.reason if gate.is_refusing else "")

    def condition(self) -> Condition:
        member = self.member
        active = sorted({alarm for alarm, _ in member.machine.alarms.active()})
        stopped = "" if member.stopped is None else member.stopped.text
        alarms = [AlarmType.Name(alarm) for alarm in active]
        is_repairing = not member.allows(Use.CALL)
        return Condition(alarms, member.has_leader, member.is_learner, stopped, self._write_problem(), is_repairing)

    def figures(self) -> Sequence[Family]:
        of_plugins = self.policies.metrics(self.replica.stores.collectors.all())
        return [*node_metrics(self.replica, self.version(), self.corruption), *of_plugins, *self.task_metrics()]

    def follow(self) -> RequestTraces:
        return self.member.start_tracing(time.time_ns)

    def direct_reader(self) -> Callable[[bytes], bytes | None]:
        reads = DirectReads(self.pipeline)
        self.at_turn_end(reads.publish)
        reads.publish()
        return reads.get

    # Start and stop.

    def begin_upkeep(self) -> None:
        begin_duties(self.member, self.corruption, self.replica.stores, self.log)
        self.reclaimer.start()
        self.space.start()

    async def start(self) -> None:
        """Start the replica, and wait until the member may serve calls. Its frontends must be open, for their URLs."""
        member = self.member
        await self.replica.start(self.config.advertise_client_urls or self.client_urls)
        if self.config.initial_corrupt_check and len(member.machine.members) > 1 and self._has_old_data:
            is_large = member.used_bytes > self.replica.stores.value_cache_bytes  # reading it may take minutes
            if is_large and not self.corruption.is_blamed:
                self.replica.nursery.start_soon(self._check_own_hash)
            else:
                await self._check_own_hash()
        while not member.allows(Use.CALL):
            await wait_for(member.next_condition)
        if member.removed:  # removed members can still elect a leader, but it is about to fail
            await trio.sleep_forever()
        if self.config.is_embedded:
            self.space.check()
            with trio.move_on_after(_COMPACT_AT_OPEN_S):
                await wait_for(self.space.when_idle)

    async def _check_own_hash(self) -> None:
        """Compare this member's data with the others' before it serves clients. If it differs, it is repaired or stops."""
        await run_steps(self.corruption.check_own())

    async def stop(self) -> None:
        if self.config.is_embedded:
            with trio.move_on_after(_COMPACT_AT_CLOSE_S):
                await wait_for(self.space.when_idle)
        await self.replica.stop()


def described(work: object, *, with_keys: bool) -> dict[str, object]:
    """What a warning about a slow turn says about its longest work."""
    if not isinstance(work, ServedCall):
        return {"ran": work}
    call = work.new_report(work.request, 0)
    shown = {"address": call.address, "user": log_text(call.user)}
    if with_keys:
        shown |= {"key": log_text(call.key), "range_end": log_text(call.range_end)}
    return {"ran": call.rpc} | {name: text for name, text in shown.items() if text}
