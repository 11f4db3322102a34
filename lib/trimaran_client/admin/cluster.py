"""Lists and changes the members of the cluster: `client.cluster`.

A change is in effect when its call returns. A call that was cancelled or timed out may still have made the change:
check `members()` before you retry it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from trimaran.api import messages as pb
from trimaran.api.learner_policy import learner_policy
from trimaran_client.calls.backend import ServiceCalls
from trimaran_client.data.values_cluster import Member, MemberAdded


class Cluster(ServiceCalls):
    _SERVICE = "/etcdserverpb.Cluster/"

    async def members(self, *, linearizable: bool = True) -> tuple[Member, ...]:
        """All members. With `linearizable` False, one member responds from its local state, even without a quorum.

        etcd 3.4 always responds from its local state.
        """
        response = await self._call("MemberList", pb.MemberListRequest(linearizable=linearizable))
        return _members(pb.MemberListResponse.FromString(response).members)

    async def add(self, peer_urls: Sequence[str], *, learner: bool = False) -> MemberAdded:
        """Add a member, which you start afterwards. A `learner` has no vote until it is promoted.

        LearnerPolicy, which controls automatic promotion, is a setting of the new node, not of this call.
        Raises Unhealthy if the cluster could lose its quorum, PeerURLExist, MemberBadURLs, TooManyLearners.
        """
        data = await self._call("MemberAdd", pb.MemberAddRequest(peerURLs=_urls(peer_urls), isLearner=learner))
        response = pb.MemberAddResponse.FromString(data)
        return MemberAdded(_member(response.member), _members(response.members))

    async def remove(self, member_id: int) -> tuple[Member, ...]:
        """Remove a member permanently: its id is never used again. Returns the remaining members.

        Raises MemberNotFound.
        """
        response = await self._call("MemberRemove", pb.MemberRemoveRequest(ID=member_id))
        return _members(pb.MemberRemoveResponse.FromString(response).members)

    async def update(self, member_id: int, peer_urls: Sequence[str]) -> tuple[Member, ...]:
        """Replace the member's peer URLs. Returns all members."""
        response = await self._call("MemberUpdate", pb.MemberUpdateRequest(ID=member_id, peerURLs=_urls(peer_urls)))
        return _members(pb.MemberUpdateResponse.FromString(response).members)

    async def promote(self, member_id: int) -> tuple[Member, ...]:
        """Make a learner a voting member. Returns all members.

        Raises MemberNotLearner, or LearnerNotReady: retry later.
        """
        response = await self._call("MemberPromote", pb.MemberPromoteRequest(ID=member_id))
        return _members(pb.MemberPromoteResponse.FromString(response).members)


def _urls(peer_urls: Sequence[str]) -> Sequence[str]:
    if isinstance(peer_urls, str):
        raise TypeError(f"peer_urls={peer_urls!r}: must be a list of URLs, even for a single one")
    return peer_urls


def _members(members: Iterable[pb.Member]) -> tuple[Member, ...]:
    return tuple([_member(each) for each in members])


def _member(member: pb.Member) -> Member:
    return Member(
        member.ID,
        member.name,
        tuple(member.peerURLs),
        tuple(member.clientURLs),
        member.isLearner,
        learner_policy(member),
    )
