"""How running members respond to a newcomer, and how the leader replaces and removes members that are gone. No I/O.

All changes go through the checks of the Cluster service, which reject any that could lose the quorum.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Generator, Iterable
from typing import Any, Final

from trimaran.api.checks import peer_urls
from trimaran.api.errors import ApiError, LeaderChanged
from trimaran.api.learner_policy import MANUAL, LearnerMode, LearnerPolicy
from trimaran.hooks.transport import KnownPeer, canonical, scheme_of
from trimaran.member.base.steps import Steps, Wait, run
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import called_at_leader, serve_peers
from trimaran.runtime.cluster.join import encode_roster
from trimaran.state.membership import ChangeKind, MemberChange, MemberInfo, member_id
from trimaran_server.autojoin.protocol import JoinRequest, JoinResponse, Standing
from trimaran_server.services.cluster import Reconfiguration

#: A member that has joined is promoted as soon as its log is this close to the leader's.
PROMOTION: Final = LearnerPolicy(LearnerMode.AUTO_PROMOTE, lag_max=1000, wait_ms=0)
#: How long a member must be silent before it is replaced: in election timeouts if the newcomer has taken over its
#: address, and in seconds if only the name is the same.
SAME_ADDRESS_ELECTIONS: Final = 3
SAME_NAME_S: Final = 60.0
#: Dead members are not removed below this number of voters. With fewer, a dead one that returns is worth more.
VOTERS_MIN: Final = 3
_CHECK_S: Final = 0.5
_BANNED: Final = "a member with this name was removed permanently; only `trimaran cluster add-member` admits it again"


class Admission:
    """Admits newcomers (none if `token` is None) and removes dead members. `changed` is called for logging."""

    def __init__(
        self,
        member: Member,
        token: str | None,
        remove_after_s: float,
        changed: Callable[[str, MemberInfo], None],
        *,
        pre_vote: bool,
    ) -> None:
        self._member = member
        self._token = token
        self._pre_vote = pre_vote
        self._remove_after_s = remove_after_s
        self._changed = changed
        #: While this member leads: the checks since each other member's last message, and its time.
        self._silent: dict[int, tuple[int, float | None]] = {}
        self._term = 0
        self._removing = False
        #: The names of the newcomers whose membership changes are in progress.
        self._admitting: set[str] = set()
        if token is not None:
            serve_peers(member, PeerMethod.JOIN, self._admit)
        member.timers.call_after(_CHECK_S, self._check)

    def respond(self, request: JoinRequest) -> Generator[Wait, Any, JoinResponse]:
        member = self._member
        members = member.machine.members
        own = members.get(member.id)
        if request.token != self._token:
            reason = f"{own.name if own else 'a member'} has another --initial-cluster-token, or not --initial-cluster-state auto"
            return self.refuse(request, reason)
        if own is not None and _is_same(own, request):
            return JoinResponse(Standing.RUNNING, f"a member with this name or address is running: {own.id:x}")
        if own is not None and self._has_no_history():
            return JoinResponse(Standing.EMPTY, cluster=member.cluster_id)
        if self._member.machine.members.is_banned(request.name):
            return JoinResponse(Standing.RUNNING, _BANNED)
        for each in members.all():
            # A member from `member add` may count as a voter already, so no leader can be elected without it.
            if is_reserved_for(each, request):
                return self._admitted(each.id)
        if not member.has_leader:
            return JoinResponse(
                Standing.RUNNING,
                "the cluster has no leader; after a loss of quorum, or a restore of too few members, see docs/disaster-recovery.md",
            )
        result: bytes | ApiError = yield called_at_leader(member, PeerMethod.JOIN, request.encode())
        if isinstance(result, ApiError):
            return JoinResponse(Standing.RUNNING, result.text.removeprefix("etcdserver: "))
        return JoinResponse.decode(result)

    def refuse(self, request: JoinRequest, reason: str) -> JoinResponse:
        """Build a refusal. A founder without a history says UNSURE: after RUNNING, a newcomer never bootstraps.

        A refusal can be temporary: a handshake from before this member's bootstrap proves none of the new member IDs.
        """
        own = self._member.machine.members.get(self._member.id)
        is_founding = own is not None and not _is_same(own, request) and self._has_no_history()
        return JoinResponse(Standing.UNSURE if is_founding else Standing.RUNNING, reason)

    def _has_no_history(self) -> bool:
        """Whether this member has no entries, writes or term (in which the newcomer may have voted).

        Without pre-vote the term is ignored, because a lone member has terms too.
        """
        member = self._member
        has_term = self._pre_vote and member.order.term > 0
        return not has_term and member.order.status().last_index == 0 and member.store.revision <= 1

    def _admitted(self, new_id: int) -> JoinResponse:
        machine = self._member.machine
        roster = encode_roster(machine.members, machine.version.current, machine.applied_index)
        return JoinResponse(Standing.ADMITTED, member=new_id, roster=roster)

    # At the leader.

    def _admit(self, body: bytes) -> Generator[Wait, Any, bytes]:
        """Add the newcomer as a learner. Raises ApiError with the reason why the newcomer must wait."""
        member, request = self._member, JoinRequest.decode(body)
        if not member.is_leader:
            raise LeaderChanged
        urls = peer_urls(request.peer_urls, member.config.peer_schemes)
        members = member.machine.members
        ids = (member_id(urls, f"{request.nonce:x} {attempt}") for attempt in itertools.count())
        new = MemberInfo(
            next(each for each in ids if not members.is_removed(each)),
            request.name,
            urls,
            policy=PROMOTION if request.promote else MANUAL,
        )
        if new.id not in members and not self._member.machine.members.is_banned(new.name):
            if request.name in self._admitting:  # until that ends, the name may seem to be free
                raise ApiError("a member with this name is being admitted")
            self._admitting.add(request.name)
            try:
                for former in self._replaced_by(request):
                    yield from self._change("member_replaced", ChangeKind.REMOVE, former)
                yield from self._change("member_admitted", ChangeKind.ADD_LEARNER, new)
            finally:
                self._admitting.remove(request.name)
        if self._member.machine.members.is_banned(new.name):  # the ban may have overtaken the addition
            if new.id in members:
                yield from self._change("banned_member_removed", ChangeKind.REMOVE, new)
            raise ApiError(_BANNED)
        return self._admitted(new.id).encode()

    def _replaced_by(self, request: JoinRequest) -> list[MemberInfo]:
        """The newcomer's previous member, and newcomers that died before they started: they count as learners."""
        replaced = []
        for each in self._member.machine.members.all():
            silent_s, has_address = self._silent_s(each), not _addresses(each).isdisjoint(_addresses(request))
            # Until a founder has started, its name is the one that the others gave it: with discovery by DNS, a number.
            if each.name == request.name or (has_address and each.name and not each.published):
                needed_s = SAME_ADDRESS_ELECTIONS * self._member.config.election_s if has_address else SAME_NAME_S
                if silent_s < needed_s:
                    raise ApiError(f"member {each.id:x} has this name, and has not been silent for {needed_s:g} s")
                replaced.append(each)
            elif has_address:
                raise ApiError(
                    f"member {each.id:x} ({each.name}) has this peer URL: use its --name, or remove it first"
                )
            elif each.is_learner and each.policy.mode is PROMOTION.mode and silent_s >= SAME_NAME_S:
                replaced.append(each)
        return replaced

    def _change(self, event: str, kind: ChangeKind, changed: MemberInfo) -> Steps:
        member = self._member
        learners_max = member.config.learners_max
        if changed.policy == PROMOTION:  # permanent learners must not keep a voter out
            others = member.machine.members.all()
            learners_max = max(learners_max, 1 + sum(each.is_learner and each.policy != PROMOTION for each in others))
        change = MemberChange(kind, 0, changed, learners_max)
        yield from Reconfiguration(member).steps(change.encode())
        self._changed(event, changed)

    def _silent_s(self, other: MemberInfo) -> float:
        is_measured = self._term == self._member.order.term
        return self._silent.get(other.id, (0, None))[0] * _CHECK_S if is_measured else 0.0

    def _check(self) -> None:
        """Track silent members, and remove a dead one. Counts checks, not time: this member may have been paused."""
        member = self._member
        before = self._silent if self._term == member.order.term else {}
        self._silent, self._term = {}, member.order.term
        for each in member.machine.members.all() if member.is_leader else ():
            if each.id != member.id:
                checks, heard_at = before.get(each.id, (-1, None))
                now_heard_at = member.heard_at.get(each.id)
                self._silent[each.id] = (checks + 1 if now_heard_at == heard_at else 0, now_heard_at)
        if self._remove_after_s > 0 and not self._removing:
            self._remove_one_dead()
        if member.stopped is None:
            member.timers.call_after(_CHECK_S, self._check)

    def _remove_one_dead(self) -> None:
        members = self._member.machine.members
        for each in members.all():
            if self._silent_s(each) >= self._remove_after_s and (each.is_learner or len(members.voters()) > VOTERS_MIN):
                self._removing = True
                run(self._remove_dead(each))
                return

    def _remove_dead(self, dead: MemberInfo) -> Steps:
        try:
            yield from self._change("dead_member_removed", ChangeKind.REMOVE, dead)
        except ApiError as error:  # the next check tries again
            self._member.host.warn("dead_member_not_removed", peer=f"{dead.id:x}", reason=error.text)
        finally:
            self._removing = False


def is_reserved_for(member: MemberInfo, request: JoinRequest) -> bool:
    """Whether `member add` has created this member at the newcomer's URLs, and no process has used it yet."""
    return not member.name and not member.incarnation and _addresses(member) == _addresses(request)


def _is_same(member: MemberInfo, request: JoinRequest) -> bool:
    return member.name == request.name or not _addresses(member).isdisjoint(_addresses(request))


def _addresses(of: MemberInfo | JoinRequest) -> set[str]:
    return set(map(canonical, of.peer_urls))


def unproved_claim(request: JoinRequest, proved: Collection[int] | None, known: Iterable[KnownPeer]) -> str:
    """Why a request over an authenticated link claims more than its sender has proved; empty if it does not.

    `proved` is that of the link. Without this, any accepted certificate could have a silent member replaced, or have
    the data sent unencrypted.
    """
    if proved is None:
        return ""
    owners = {each.url: each.member for each in known}
    for url in sorted(_addresses(request)):
        if url not in owners and scheme_of(url) == "tcp":
            return f"the peer URL {url} authenticates nobody: use the members' transport, or `member add`"
        if url in owners and scheme_of(url) in ("tls", "nacl") and owners[url] not in proved:
            return f"the certificate or key of this member is not the one for {url}"
    return ""
