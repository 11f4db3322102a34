"""etcd's Maintenance service: status, alarms, defragmentation, hashes, snapshots.

Source: etcd server/etcdserver/api/v3rpc/maintenance.go (behaviour).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial

from trimaran.api import errors
from trimaran.api.messages import (
    AlarmMember,
    AlarmRequest,
    AlarmResponse,
    AlarmType,
    DefragmentRequest,
    DefragmentResponse,
    DowngradeInfo,
    DowngradeRequest,
    DowngradeResponse,
    HashKVRequest,
    HashRequest,
    HashResponse,
    MoveLeaderRequest,
    MoveLeaderResponse,
    SnapshotRequest,
    StatusRequest,
    StatusResponse,
)
from trimaran.member.base.steps import Steps
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.replication import MOVING_LEADER
from trimaran.member.waits import compacted, later
from trimaran.mvcc.hash import extend_hash
from trimaran.order import Consensus
from trimaran.state.cluster_version import encode_version
from trimaran.state.entry import Kind
from trimaran.state.machine import ApplyResult
from trimaran.state.version import FLOOR, Version, parse_version
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import reply_now, run_for, when_current
from trimaran_server.pipeline.pipeline import Handler, Pipeline
from trimaran_server.services.maintenance.keys import KeyService
from trimaran_server.services.maintenance.snapshots import SnapshotStreams
from trimaran_server.services.maintenance.store_port import StorePort
from trimaran_server.services.maintenance.times import TIMES_PATH, times
from trimaran_server.upkeep.corruption import hash_kv, hash_response
from trimaran_snapshot.etcd_dump import write_database

SERVICE = "/etcdserverpb.Maintenance/"
#: A number with a limited count of digits: int() raises an error above 4,300.
_ID = re.compile(r"[0-9]{1,20}")
#: Defragmentations that may wait concurrently. Commits wait for each of them.
DEFRAGMENTS_MAX = 4
#: Metadata of a Status call: the id (decimal) of the member whose status is wanted. An extension: etcd's clients dial
#: each member themselves, but a web page can only reach the member that served it.
STATUS_OF = "trimaran-member"


def handlers(pipeline: Pipeline, port: StorePort) -> Mapping[str, Handler]:
    service = MaintenanceService(pipeline, port)
    KeyService(pipeline, port)
    pipeline.member.peer_rpcs.serve(PeerMethod.STATUS, lambda _body, done: done(service.own_status()))
    named: dict[str, Handler] = {
        "Alarm": service.alarm,
        "Status": service.status,
        "Defragment": service.defragment,
        "Hash": service.hash,
        "HashKV": service.hash_kv,
        "Snapshot": service.snapshot,
        "MoveLeader": service.move_leader,
        "Downgrade": service.downgrade,
    }
    return {SERVICE + name: handle for name, handle in named.items()} | {TIMES_PATH: times}


class MaintenanceService:
    def __init__(self, pipeline: Pipeline, port: StorePort) -> None:
        self._pipeline = pipeline
        self._member = pipeline.member
        self._port = port
        self._snapshots = SnapshotStreams(pipeline.member, port)
        self._defragments = 0

    def alarm(self, call: ServedCall, request: AlarmRequest) -> None:
        if request.action == AlarmRequest.GET:
            when_current(call, partial(self._reply_alarms, call, request.alarm))
        elif request.action == AlarmRequest.ACTIVATE and request.alarm == AlarmType.NOSPACE:
            self._member.machine.alarms.is_manual = True  # also if the entry is applied after the call's timeout
            call.propose(Kind.ALARM, request.SerializeToString(), done=partial(self._raised_by_hand, call))
        else:
            call.propose(Kind.ALARM, request.SerializeToString())

    def _raised_by_hand(self, call: ServedCall, result: ApplyResult) -> None:
        alarms = self._member.machine.alarms
        if result.error is None:  # an earlier alarm may have ended since the proposal
            alarms.is_manual = alarms.no_space
        call.respond(result)

    def _reply_alarms(self, call: ServedCall, alarm: int) -> None:
        active = self._member.machine.alarms.active(alarm)
        alarms = [AlarmMember(memberID=member_id, alarm=each) for each, member_id in active]
        reply_now(call, AlarmResponse(alarms=alarms))

    def status(self, call: ServedCall, _request: StatusRequest) -> None:
        member = self._member
        wanted = call.metadata.get(STATUS_OF, "")
        if not wanted or wanted == str(member.id):
            call.reply(self.own_status())
            return
        asked = member.machine.members.get(int(wanted)) if _ID.fullmatch(wanted) else None
        if asked is None:
            raise errors.MemberNotFound
        if asked.id not in member.linked_since:
            raise errors.TimeoutDueToConnectionLost  # the peer RPC would wait for the link

        def responded(response: bytes | errors.ApiError) -> None:
            if isinstance(response, errors.ApiError):
                call.fail(response)
            else:
                call.reply(response)

        member.peer_rpcs.call(asked.id, PeerMethod.STATUS, b"", responded)

    def own_status(self) -> bytes:
        """A complete StatusResponse."""
        member = self._member
        order = member.order
        response = StatusResponse(
            version=self._pipeline.api_version,
            dbSize=member.stored_bytes,
            dbSizeInUse=min(member.used_bytes, member.stored_bytes),
            leader=order.leader,
            raftIndex=order.commit,
            raftAppliedIndex=member.machine.applied_index,
            raftTerm=order.term,
            isLearner=any(each.id == member.id and each.is_learner for each in member.machine.members.all()),
            storageVersion=str(self._member.storage_version),
            dbSizeQuota=member.config.quota_bytes,
            downgradeInfo=_downgrade_info(member.machine.version.target),
            errors=self._errors(),
        )
        return member.header(member.store.revision) + response.SerializeToString()

    def _errors(self) -> list[str]:
        member = self._member
        problems = [] if member.has_leader else [errors.NoLeader().text]
        observers, gate = self._pipeline.observers, member.gate
        if refusal := gate.reason if gate.is_refusing else observers and observers.problem:
            problems.append(errors.WRITES_REFUSED + refusal)
        # Formatted like Go's message: etcdctl and dashboards show this text unchanged.
        return problems + [
            f"memberID:{member_id} alarm:{_alarm_name(alarm)}" for alarm, member_id in member.machine.alarms.active()
        ]

    def defragment(self, call: ServedCall, _request: DefragmentRequest) -> None:
        if self._defragments >= DEFRAGMENTS_MAX:
            raise errors.RequestTooManyRequests

        def done(failure: Exception | None) -> None:
            self._defragments -= 1
            if failure is None:
                call.reply(DefragmentResponse().SerializeToString())
            else:
                call.fail(errors.ApiError(f"defragmentation failed and changed nothing: {failure}"))

        def steps() -> Steps:
            # Operators often compact and immediately defragment, to free the space of the compacted revisions.
            begun = False
            try:
                yield from compacted(member, member.store.compact_revision)
                begun = True
            finally:
                if not begun:  # the caller has gone
                    self._defragments -= 1
            self._port.defragment(done)

        member = self._member
        self._defragments += 1
        run_for(call, steps())

    def hash(self, call: ServedCall, _request: HashRequest) -> None:
        member = self._member

        def steps() -> Steps:
            revision = member.store.revision
            hashed = yield from hash_kv(member, revision)
            value = extend_hash(hashed.hash, [(b"members", member.machine.members.list_body())])
            call.reply(member.header(revision) + HashResponse(hash=value).SerializeToString())

        run_for(call, steps())

    def hash_kv(self, call: ServedCall, request: HashKVRequest) -> None:
        member = self._member

        def steps() -> Steps:
            hashed = yield from hash_kv(member, request.revision)
            call.reply(member.header(member.store.revision) + hash_response(hashed))

        run_for(call, steps())

    def snapshot(self, call: ServedCall, _request: SnapshotRequest) -> None:
        run_for(call, self._snapshots.send(call, write_database), streaming=True)

    def move_leader(self, call: ServedCall, request: MoveLeaderRequest) -> None:
        member = self._member
        consensus = member.replication.consensus_for(MOVING_LEADER)
        if not member.is_leader:
            raise errors.NotLeader
        target = member.machine.members.get(request.targetID)
        if target is None or target.is_learner:
            raise errors.BadLeaderTransferee
        run_for(call, self._move_leader(call, consensus, target.id))

    def _move_leader(self, call: ServedCall, consensus: Consensus, target: int) -> Steps:
        member = self._member
        deadline = member.deadline()
        consensus.transfer_leader(target)
        member.host.wake()
        while consensus.leader != target:
            if member.timers.now >= deadline:
                raise errors.TimeoutLeaderTransfer
            yield later(member, member.config.heartbeat_s)
        call.reply(MoveLeaderResponse().SerializeToString())

    def downgrade(self, call: ServedCall, request: DowngradeRequest) -> None:
        if request.action == DowngradeRequest.CANCEL:
            self._propose_target(call, None)
            return
        if request.action not in (DowngradeRequest.VALIDATE, DowngradeRequest.ENABLE):
            raise errors.UnknownDowngradeAction
        target = parse_version(request.version)
        if target is None:
            raise errors.WrongDowngradeVersionFormat
        then = self._validate if request.action == DowngradeRequest.VALIDATE else self._enable
        when_current(call, partial(then, call, target, has_level=request.version.count(".") > 1))

    def _validate(self, call: ServedCall, target: Version, *, has_level: bool) -> None:
        self._below(target, has_level=has_level)
        reply_now(call, DowngradeResponse(version=self._member.machine.version.current.short))

    def _enable(self, call: ServedCall, target: Version, *, has_level: bool) -> None:
        self._propose_target(call, self._below(target, has_level=has_level))

    def _below(self, target: Version, *, has_level: bool) -> Version:
        """The version to downgrade to: the one before the cluster's, or an earlier level of the same minor version.

        Raises InvalidDowngradeTargetVersion, DowngradeInProcess.
        """
        version = self._member.machine.version
        below = version.below
        if below is None or target[:2] != below[:2] or target > below:
            raise errors.InvalidDowngradeTargetVersion
        if has_level and (target < FLOOR or target not in version.understood):
            raise errors.InvalidDowngradeTargetVersion
        if version.target is not None:
            raise errors.DowngradeInProcess
        return target if has_level else below

    def _propose_target(self, call: ServedCall, target: Version | None) -> None:
        """Answer with the cluster version from before the change."""
        member = self._member
        body = DowngradeResponse(version=member.machine.version.current.short).SerializeToString()

        def done(outcome: ApplyResult) -> None:
            call.respond(outcome if outcome.error else ApplyResult(outcome.revision, body))

        call.propose(Kind.DOWNGRADE, encode_version(target), 0, done)


def _downgrade_info(target: Version | None) -> DowngradeInfo:
    return DowngradeInfo() if target is None else DowngradeInfo(enabled=True, targetVersion=target.short)


def _alarm_name(alarm: int) -> str:
    """The alarm's name; for an unknown type its number, as in Go. Clients can raise alarms of any type."""
    return AlarmType.Name(alarm) if alarm in AlarmType.values() else str(alarm)
