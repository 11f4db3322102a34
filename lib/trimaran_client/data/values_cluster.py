"""Results of `client.cluster`: the cluster's members."""

from __future__ import annotations

from dataclasses import dataclass

from trimaran.api.learner_policy import MANUAL, LearnerMode, LearnerPolicy

__all__ = ["LearnerMode", "LearnerPolicy", "Member", "MemberAdded"]


@dataclass(frozen=True, slots=True)
class Member:
    """One member. Its name and client URLs are empty until it has started for the first time.

    `learner_policy` is the policy that a trimaran learner was started with; etcd's learners are all MANUAL.
    """

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False
    learner_policy: LearnerPolicy = MANUAL

    @property
    def has_started(self) -> bool:
        """Whether it has ever started, inferred from its name. It may be down now."""
        return bool(self.name)


@dataclass(frozen=True, slots=True)
class MemberAdded:
    """`members` lists all members, including the new one, for the `initial_cluster` of the new one.

    Keep it: if the cluster has no quorum until the new member starts, the list cannot be requested later.
    """

    member: Member
    members: tuple[Member, ...]
