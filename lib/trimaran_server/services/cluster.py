"""Cluster: the list of members, and changes to it.

The leader decides on every change, whichever member received it: only the leader knows the progress of a learner, and
can order the changes. It checks the change against the membership and, unless configured otherwise, its effect on the
quorum. Then the change goes through the log like any entry.
Source: etcd server/etcdserver/api/v3rpc/member.go, server/etcdserver/server.go (AddMember to UpdateMember, behaviour).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from math import inf
from struct import Struct
from typing import Any, Final

from trimaran.api import errors
from trimaran.api.checks import peer_urls
from trimaran.api.errors import ApiError
from trimaran.api.messages import (
    BanRequest,
    MemberAddRequest,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
)
from trimaran.member.base.steps import Future, Steps, Wait
from trimaran.member.duties.progress import propose_nothing
from trimaran.member.member import Member
from trimaran.member.parts.peer_conditions import SILENT
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.replication import CHANGING_MEMBERS
from trimaran.member.waits import called_at_leader, later, serve_peers
from trimaran.order import (
    ConfChange,
    ConfChangeError,
    ConfChangeKind,
    ConfChangePending,
    Consensus,
    ProposalDropped,
)
from trimaran.state.entry import Kind
from trimaran.state.machine import ApplyResult
from trimaran.state.membership import ChangeKind, MemberChange, MemberInfo, decode_change, member_id
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import run_for, when_current
from trimaran_server.pipeline.pipeline import Handler

SERVICE = "/etcdserverpb.Cluster/"
#: A peer counts as connected after this many seconds of connection; etcd's HealthInterval.
HEALTH_S = 5.0
_JUST_CONNECTED: Final = f"connected for less than {HEALTH_S:g} s"

#: The leader's response to a change: the index up to which it had applied when the change took effect.
_APPLIED = Struct(">Q")

_CONF_KINDS = {
    ChangeKind.ADD: ConfChangeKind.ADD_VOTER,
    ChangeKind.ADD_LEARNER: ConfChangeKind.ADD_LEARNER,
    ChangeKind.PROMOTE: ConfChangeKind.ADD_VOTER,
    ChangeKind.REMOVE: ConfChangeKind.REMOVE,
}
#: The share of the leader's log that a learner needs for a manual promotion; etcd's readyPercent.
READY_SHARE: Final = 0.9


def ready_by_share(consensus: Consensus, learner: int) -> bool:
    """Whether a learner's log is close enough to the leader's for a manual promotion. Only valid on the leader."""
    status = consensus.status()
    match = next((progress.match for progress in status.progress if progress.id == learner), 0)
    return match >= READY_SHARE * status.last_index


def handlers(member: Member) -> Mapping[str, Handler]:
    service = ClusterService(member)
    named: dict[str, Handler] = {
        "MemberList": service.list,
        "MemberAdd": service.add,
        "MemberRemove": service.remove,
        "MemberUpdate": service.update,
        "MemberPromote": service.promote,
    }
    serve_peers(member, PeerMethod.MEMBER_CHANGE, Reconfiguration(member).steps)
    return {SERVICE + name: handle for name, handle in named.items()} | {"/trimaran.Members/Ban": service.ban}


class ClusterService:
    """Responses have no revision, as in etcd: membership is not part of the key-value store."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def list(self, call: ServedCall, request: MemberListRequest) -> None:
        def read() -> None:
            self._reply_list(call)

        if request.linearizable:
            when_current(call, read)
        else:
            read()

    def add(self, call: ServedCall, request: MemberAddRequest) -> None:
        member = self._changeable()
        urls = peer_urls(request.peerURLs, self._member.config.peer_schemes)
        # The time gives a member that joins again a new id. Only the proposer computes it.
        added = MemberInfo(member_id(urls, "", member.host.unix_time_s()), "", urls, (), request.isLearner)
        kind = ChangeKind.ADD_LEARNER if request.isLearner else ChangeKind.ADD

        def reply() -> None:
            call.reply(member.header(0) + member.machine.members.add_body(added))

        run_for(call, self._change(MemberChange(kind, 0, added, member.config.learners_max), reply))

    def remove(self, call: ServedCall, request: MemberRemoveRequest) -> None:
        self._change_known(call, ChangeKind.REMOVE, request.ID)

    def promote(self, call: ServedCall, request: MemberPromoteRequest) -> None:
        self._change_known(call, ChangeKind.PROMOTE, request.ID)

    def _change_known(self, call: ServedCall, kind: ChangeKind, member_id: int) -> None:
        member = self._changeable()
        change = MemberChange(kind, 0, MemberInfo(member_id, "", ()), member.config.learners_max)
        if kind is ChangeKind.REMOVE and member_id == member.id:
            run_for(call, self._leave(call, change))
        else:
            run_for(call, self._change(change, lambda: self._reply_list(call)))

    def update(self, call: ServedCall, request: MemberUpdateRequest) -> None:
        self._changeable()
        decided = MemberUpdateRequest(
            ID=request.ID, peerURLs=peer_urls(request.peerURLs, self._member.config.peer_schemes)
        )
        self._propose(call, Kind.MEMBER_UPDATE, decided.SerializeToString())

    def ban(self, call: ServedCall, request: BanRequest) -> None:
        self._changeable()
        self._propose(call, Kind.BAN, request.SerializeToString())

    def _propose(self, call: ServedCall, kind: Kind, body: bytes) -> None:
        def applied(outcome: ApplyResult) -> None:
            if outcome.error is None:
                call.reply(self._member.header(0) + outcome.body)
            else:
                call.fail(outcome.error)

        call.propose(kind, body, 0, applied)

    def _changeable(self) -> Member:
        """The member. Raises ApiError if its cluster's members cannot be changed through the API."""
        self._member.replication.consensus_for(CHANGING_MEMBERS)
        return self._member

    def _change(self, change: MemberChange, reply: Callable[[], None]) -> Steps:
        """Let the leader make the change, and respond once it has taken effect here too."""
        member = self._member
        leader = member.order.leader
        result: bytes | ApiError = yield called_at_leader(member, PeerMethod.MEMBER_CHANGE, change.encode())
        removal = change.kind is ChangeKind.REMOVE
        if isinstance(result, errors.LeaderChanged) and removal and change.member.id == leader:
            # A leader leaves its own removal for its successor to commit.
            yield from self._until(lambda: member.machine.members.is_removed(leader))
        elif isinstance(result, ApiError):
            raise result
        else:
            (index,) = _APPLIED.unpack(result)
            yield from self._until(lambda: member.machine.applied_index >= index)
        reply()

    def _leave(self, call: ServedCall, change: MemberChange) -> Steps:
        """Remove this member. The leader stops talking to it at the removal, so its response may never arrive."""
        member = self._member
        was_leader = member.is_leader
        response = Future()
        member.peer_rpcs.call_leader(PeerMethod.MEMBER_CHANGE, change.encode(), response.set)
        yield from self._until(lambda: member.removed or response.is_set)
        if not member.removed and isinstance(result := response.value, ApiError):
            if not (was_leader and isinstance(result, errors.LeaderChanged)):
                raise result
            yield from self._until(lambda: member.removed)  # its successor commits the removal
        # This member may have learned of its removal from the others, without applying it.
        listed = MemberListResponse.FromString(member.machine.members.list_body()).members
        remaining = MemberListResponse(members=[each for each in listed if member.id != each.ID])
        call.reply(member.header(0) + remaining.SerializeToString())

    def _until(self, applied: Callable[[], bool]) -> Steps:
        """Wait until this member has applied the change.

        A linearizable read does not work here: it needs a quorum, and the change may have made the quorum larger than
        the members that run. For example, a second member is added before it starts.
        """
        member = self._member
        deadline = member.deadline()
        while not applied():
            if member.timers.now >= deadline:
                raise errors.Timeout
            yield later(member, member.config.heartbeat_s)

    def _reply_list(self, call: ServedCall) -> None:
        call.reply(self._member.header(0) + self._member.machine.members.list_body())


class Reconfiguration:
    """Membership changes at the leader: one at a time, each checked when its turn comes."""

    def __init__(self, member: Member) -> None:
        self._member = member

    @property
    def _consensus(self) -> Consensus:
        return self._member.replication.consensus_for(CHANGING_MEMBERS)

    def steps(self, body: bytes) -> Generator[Wait, Any, bytes]:
        """Carry out an encoded MemberChange. Raises ApiError."""
        change = decode_change(body)
        metrics = self._member.metrics
        try:
            applied: bytes = yield from self._carry_out(change)
        except ApiError as error:
            if change.kind is ChangeKind.PROMOTE:
                metrics.promotions_refused[error.text] = metrics.promotions_refused.get(error.text, 0) + 1
            raise
        metrics.promotions += change.kind is ChangeKind.PROMOTE
        return applied

    def _carry_out(self, change: MemberChange) -> Generator[Wait, Any, bytes]:
        member = self._member
        deadline = member.deadline()
        if member.config.strict_reconfig_check and member.is_leader and member.linked_since:
            yield from self._probe_disks(change, deadline)
        while True:
            proposed = None
            if self._knows_the_voters():
                self._validate(change)
                proposed = self._propose(change)
            if proposed is not None:
                outcome: ApplyResult = yield proposed
                if outcome.error is not None:
                    raise outcome.error
                return _APPLIED.pack(member.machine.applied_index)
            if member.timers.now >= deadline:
                raise errors.Timeout
            yield later(member, member.config.heartbeat_s)

    def _probe_disks(self, change: MemberChange, deadline: float) -> Steps:
        """A hung disk shows only at a write. Wait until each member has written an entry, or has had time to report it."""
        member = self._member
        if self._knows_the_voters():
            self._validate(change)  # a change that is refused anyway writes nothing
        index = member.order.status().last_index
        propose_nothing(member)
        while member.is_leader and member.order.commit <= index:  # until then, no member knows that it lags
            if member.timers.now >= deadline:
                raise errors.Timeout
            yield later(member, 0.0)
        ends_at = member.host.now() + 2 * member.config.election_s
        while member.timers.now < ends_at and any(
            each.match <= index and self._problem(each.id) in ("", _JUST_CONNECTED)
            for each in member.order.status().progress
        ):
            yield later(member, 0.0)

    def _knows_the_voters(self) -> bool:
        """A new leader first waits for the responses to its first messages, at most for an election timeout."""
        member = self._member
        if not member.is_leader or member.timers.now - member.leader_since >= member.config.election_s:
            return True
        linked = [voter.id for voter in member.machine.members.voters() if voter.id in member.linked_since]
        return all(member.peer_conditions.impairment(voter) != SILENT for voter in linked)

    def _validate(self, change: MemberChange) -> None:
        member = self._member
        if member.stopped is not None:
            raise member.stopped
        if not member.is_leader:
            raise errors.LeaderChanged
        members = member.machine.members
        error = members.check_change(change)
        if (
            error is None
            and change.kind is ChangeKind.PROMOTE
            and not ready_by_share(self._consensus, change.member.id)
        ):
            error = errors.LearnerNotReady()
        if error is None and member.config.strict_reconfig_check:
            error = members.check_quorum(change) or self._check_health(change)
        if error is not None:
            raise error

    def _check_health(self, change: MemberChange) -> ApiError | None:
        """An error if too few healthy voters would remain for a quorum.

        A link must have been up for HEALTH_S, as in etcd.
        """
        member, changed = self._member, change.member.id
        if change.kind is ChangeKind.PROMOTE:
            return errors.LearnerNotReady() if member.peer_conditions.impairment(changed) else None
        voters = [voter.id for voter in member.machine.members.voters()]
        problems = {voter: self._problem(voter) for voter in voters}
        if change.kind is not ChangeKind.REMOVE:  # the new member counts as a voter that is not connected yet
            enough = len(voters) == 1 or 2 * list(problems.values()).count("") > len(voters) + 1
        else:
            # A voter that is absent can always go. Any other may be part of the quorum, even if it is not healthy.
            leaving = problems.pop(changed, SILENT)
            counted = ("", _JUST_CONNECTED) if leaving else ("",)
            enough = leaving == SILENT or 2 * sum(each in counted for each in problems.values()) > len(problems)
        if enough:
            return None
        unhealthy = {f"{voter:x}": problem.lower() for voter, problem in problems.items() if problem}
        member.host.warn("membership_change_refused", unhealthy=unhealthy)
        return errors.Unhealthy()

    def _problem(self, voter: int) -> str:
        member = self._member
        since = -inf if voter == member.id else member.linked_since.get(voter)
        if since is None:
            return SILENT
        return member.peer_conditions.impairment(voter) or (
            _JUST_CONNECTED if member.timers.now - since < HEALTH_S else ""
        )

    def _propose(self, change: MemberChange) -> Wait | None:
        """Propose the change and return the wait for its outcome; None if the caller must try again later."""
        member = self._member
        applied = Future()
        request_id = member.proposals.expect(0, applied.set)
        numbered = change._replace(request_id=request_id)
        conf_change = ConfChange(((_CONF_KINDS[change.kind], change.member.id),), numbered.encode())
        try:
            self._consensus.propose_conf_change(conf_change)
        except (ConfChangePending, ProposalDropped):
            member.proposals.forget(request_id)
            return None
        except ConfChangeError as error:
            member.proposals.forget(request_id)
            raise errors.StatusError(errors.StatusCode.FAILED_PRECONDITION, f"etcdserver: {error}") from error
        member.host.wake()
        return applied.wait
