"""Membership: the members of the cluster, as decided by the log.

Owns the buckets "members" and "removed_members" and the keys of "meta" named below. Raft's own view (voters, learners,
joint halves) is a ConfState, stored next to it. `check_change` refuses changes that would make the two differ.
Invariants: the id of a removed member is never used again; no two members share a peer URL; a member's first
recorded incarnation is its only one. The apply loop is the only writer.
Source: etcd server/etcdserver/api/membership/{member,cluster}.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum
from hashlib import sha1
from struct import Struct
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from trimaran.api import messages as pb
from trimaran.api.errors import (
    ApiError,
    MemberExist,
    MemberNotEnoughStarted,
    MemberNotFound,
    MemberNotLearner,
    PeerURLExist,
    TooManyLearners,
)
from trimaran.api.learner_policy import MANUAL, LearnerMode, LearnerPolicy, learner_policy
from trimaran.mvcc.batch import WriteBatch

MEMBERS_BUCKET: Final = "members"
REMOVED_BUCKET: Final = "removed_members"
META_BUCKET: Final = "meta"
CLUSTER_ID_KEY: Final = b"cluster_id"

_ID: Final = Struct(">Q")
_CHANGE: Final = Struct(">BBQI")  # version, kind, request id, limit of learners
_CHANGE_VERSION: Final = 1


class MemberInfo(NamedTuple):
    """One member. It has no name until it has started and published itself.

    `policy` applies while it is a learner; `published` is true once it has started. `incarnation` identifies the copy
    of its data that has voted and acknowledged entries; 0 until it is recorded.
    """

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False
    policy: LearnerPolicy = MANUAL
    published: bool = False
    incarnation: int = 0

    def message(self) -> pb.Member:
        """The message for clients: etcd's fields; trimaran's own fields only if they are set."""
        made = pb.Member(
            ID=self.id,
            name=self.name,
            peerURLs=self.peer_urls,
            clientURLs=self.client_urls,
            isLearner=self.is_learner,
        )
        if self.policy.mode is not LearnerMode.MANUAL:
            made.learnerPolicy.mode = int(self.policy.mode)
            made.learnerPolicy.lagMax = self.policy.lag_max
            made.learnerPolicy.waitMs = self.policy.wait_ms
        return made

    def whole(self) -> pb.Member:
        """The complete message, for storage and other members."""
        made = self.message()
        made.published = self.published
        made.incarnation = self.incarnation
        return made


def member_info(message: pb.Member) -> MemberInfo:
    return MemberInfo(
        message.ID,
        message.name,
        tuple(message.peerURLs),
        tuple(message.clientURLs),
        message.isLearner,
        learner_policy(message),
        message.published,
        message.incarnation,
    )


class ChangeKind(IntEnum):
    ADD = 1
    ADD_LEARNER = 2
    PROMOTE = 3
    REMOVE = 4


class MemberChange(NamedTuple):
    """The membership change of a CONFIG entry; it is the context of Raft's own change.

    `learners_max` is the proposer's limit. It is part of the entry so that every member uses the same one.
    """

    kind: ChangeKind
    request_id: int
    member: MemberInfo
    learners_max: int = 1

    def encode(self) -> bytes:
        head = _CHANGE.pack(_CHANGE_VERSION, self.kind, self.request_id, self.learners_max)
        return head + self.member.message().SerializeToString()


def decode_change(context: bytes) -> MemberChange:
    """Raises ValueError."""
    if len(context) < _CHANGE.size:
        raise ValueError(f"member change of {len(context)} bytes, shorter than its header of {_CHANGE.size}")
    version, kind, request_id, learners_max = _CHANGE.unpack_from(context)
    if version != _CHANGE_VERSION:
        raise ValueError(f"member change of version {version}; this member reads version {_CHANGE_VERSION}")
    try:
        member = pb.Member.FromString(context[_CHANGE.size :])
    except DecodeError as error:
        raise ValueError(f"member change with a malformed member: {error}") from error
    return MemberChange(ChangeKind(kind), request_id, member_info(member), learners_max)


def member_id(peer_urls: Iterable[str], token: str, added_at_s: int | None = None) -> int:
    """Compute a member's id: from its URLs and the cluster's token, and for a member added later also from the time.

    etcd adds later members with an empty token.
    """
    text = "".join(sorted(peer_urls)) + token + ("" if added_at_s is None else str(added_at_s))
    return _first_8_bytes(text.encode())


def cluster_id(member_ids: Iterable[int]) -> int:
    """Compute the id of a cluster with these initial members."""
    return _first_8_bytes(b"".join(map(_ID.pack, sorted(member_ids))))


def initial_members(peer_urls: dict[str, Sequence[str]], token: str) -> list[MemberInfo]:
    """The members in `--initial-cluster`, by id. Raises ValueError if two of them have the same id."""
    made: dict[int, MemberInfo] = {}
    for name, urls in peer_urls.items():
        member = MemberInfo(member_id(urls, token), name, tuple(urls))
        if member.id in made:
            raise ValueError(f"members {made[member.id].name!r} and {name!r} share the peer URLs {', '.join(urls)}")
        made[member.id] = member
    return [made[id] for id in sorted(made)]


class Membership:
    """The cluster's current members, and the IDs of removed ones.

    Attributes:
    cluster_id: 0 for a state that belongs to no cluster yet.
    serial: increases with every change, for code that follows the membership.
    """

    def __init__(self) -> None:
        self.cluster_id = 0
        self.serial = 0
        self._members: dict[int, MemberInfo] = {}
        self._removed: set[int] = set()

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, member: int) -> bool:
        return member in self._members

    def get(self, member: int) -> MemberInfo | None:
        return self._members.get(member)

    def is_removed(self, member: int) -> bool:
        return member in self._removed

    def is_banned(self, name: str) -> bool:
        return _ban_id(name) in self._removed

    def was_forced_out(self, member: int) -> bool:
        return self.is_banned(forced_out_name(member))

    def is_other_incarnation(self, member: int, incarnation: int) -> bool:
        """Whether the member is known to have run with other data than that of this incarnation."""
        known = self._members.get(member)
        return known is not None and known.incarnation not in (0, incarnation)

    def all(self) -> list[MemberInfo]:
        """Members by ascending id."""
        return [self._members[id] for id in sorted(self._members)]

    def voters(self) -> list[MemberInfo]:
        return [member for member in self.all() if not member.is_learner]

    def removed(self) -> list[int]:
        return sorted(self._removed)

    def load(
        self,
        cluster: bytes | None,
        members: Iterable[tuple[bytes, bytes]],
        removed: Iterable[tuple[bytes, bytes]],
    ) -> None:
        if cluster is not None:
            self.cluster_id = _ID.unpack(cluster)[0]
        for key, value in members:
            self._members[_ID.unpack(key)[0]] = member_info(pb.Member.FromString(value))
        self._removed.update(_ID.unpack(key)[0] for key, _ in removed)

    def bootstrap(self, members: Iterable[MemberInfo], cluster: int, batch: WriteBatch) -> None:
        """Write the first members of a new cluster. The membership must be empty."""
        assert not self._members, "bootstrap of a cluster that already has members"
        self.cluster_id = cluster
        batch.put(META_BUCKET, CLUSTER_ID_KEY, _ID.pack(cluster))
        for member in members:
            self._put(member, batch)

    # -- changes of the configuration

    def check_change(self, change: MemberChange) -> ApiError | None:
        """Why a change is refused now; None if it is allowed. All members decide the same at the same entry."""
        member = change.member
        known = self._members.get(member.id)
        if member.id in self._removed:
            return MemberNotFound()
        if change.kind == ChangeKind.REMOVE:
            return None if known else MemberNotFound()
        if change.kind == ChangeKind.PROMOTE:
            if known is None:
                return MemberNotFound()
            return None if known.is_learner else MemberNotLearner()
        if known is not None:
            return MemberExist()
        if self._taken(member.peer_urls, but=member.id):
            return PeerURLExist()
        learners = sum(other.is_learner for other in self._members.values())
        if change.kind == ChangeKind.ADD_LEARNER and learners >= change.learners_max:
            return TooManyLearners()
        return None

    def apply(self, change: MemberChange, batch: WriteBatch) -> None:
        """Apply a change that `check_change` has allowed."""
        member = change.member
        if change.kind == ChangeKind.REMOVE:
            del self._members[member.id]
            self._removed.add(member.id)
            self.serial += 1
            batch.delete(MEMBERS_BUCKET, _ID.pack(member.id))
            batch.put(REMOVED_BUCKET, _ID.pack(member.id), b"")
        elif change.kind == ChangeKind.PROMOTE:
            self._put(self._members[member.id]._replace(is_learner=False), batch)
        else:
            self._put(member._replace(is_learner=change.kind == ChangeKind.ADD_LEARNER), batch)

    def set_banned(self, name: str, is_banned: bool, batch: WriteBatch) -> None:
        ban = _ban_id(name)
        if is_banned:
            self._removed.add(ban)
            batch.put(REMOVED_BUCKET, _ID.pack(ban), b"")
        elif ban in self._removed:
            self._removed.remove(ban)
            batch.delete(REMOVED_BUCKET, _ID.pack(ban))

    # -- members of a shared log, which join and leave automatically

    def arrive(self, member: MemberInfo, batch: WriteBatch) -> None:
        self._put(member._replace(published=True), batch)

    def depart(self, member: int, batch: WriteBatch) -> None:
        """Drop a member that no longer runs. Unlike a removed one, it may return."""
        if self._members.pop(member, None) is not None:
            self.serial += 1
            batch.delete(MEMBERS_BUCKET, _ID.pack(member))

    # -- changes of attributes

    def publish(self, published: MemberInfo, batch: WriteBatch) -> ApiError | None:
        """Store the name, client URLs and learner policy that a member has published."""
        known = self._members.get(published.id)
        if known is None:
            return MemberNotFound()
        updated = known._replace(
            name=published.name, client_urls=published.client_urls, policy=published.policy, published=True
        )
        if updated != known:
            self._put(updated, batch)
        return None

    def record_incarnation(self, member: int, incarnation: int, batch: WriteBatch) -> None:
        """Ignored if the member is unknown, or already has one."""
        known = self._members.get(member)
        if known is not None and not known.incarnation:
            self._put(known._replace(incarnation=incarnation), batch)

    def forget_incarnations(self, batch: WriteBatch) -> None:
        """Clear all incarnations for a downgrade: older builds would drop them on some members only."""
        for member in self.all():
            if member.incarnation:
                self._put(member._replace(incarnation=0), batch)

    def check_update(self, member: int, peer_urls: Iterable[str]) -> ApiError | None:
        if member not in self._members:
            return MemberNotFound()
        return PeerURLExist() if self._taken(peer_urls, but=member) else None

    def update(self, member: int, peer_urls: Iterable[str], batch: WriteBatch) -> ApiError | None:
        """Change the peer URLs of a member."""
        error = self.check_update(member, peer_urls)
        if error is None:
            self._put(self._members[member]._replace(peer_urls=tuple(peer_urls)), batch)
        return error

    # -- checks before a proposal (etcd's strict reconfiguration check)

    def check_quorum(self, change: MemberChange) -> ApiError | None:
        """MemberNotEnoughStarted if the change would leave fewer started voters than a majority of the new voters."""
        voters = self.voters()
        started = sum(bool(voter.name) for voter in voters)
        count = len(voters)
        if change.kind == ChangeKind.ADD_LEARNER:
            return None
        if change.kind == ChangeKind.ADD:
            count += 1
            if started == 1 and count == 2:
                return None  # a single member may always grow: this is how a restored cluster gets its other members
        elif change.kind == ChangeKind.PROMOTE:
            count += 1
            started += 1
        else:
            leaving = self._members.get(change.member.id)
            if leaving is None or leaving.is_learner:
                return None
            count -= 1
            started -= bool(leaving.name)
        return MemberNotEnoughStarted() if started < count // 2 + 1 else None

    # -- responses

    def messages(self) -> list[pb.Member]:
        return [member.message() for member in self.all()]

    def list_body(self) -> bytes:
        """MemberListResponse without its header.

        The responses of MemberRemove, -Update and -Promote have the same layout.
        """
        return pb.MemberListResponse(members=self.messages()).SerializeToString()

    def add_body(self, added: MemberInfo) -> bytes:
        """MemberAddResponse without its header."""
        return pb.MemberAddResponse(member=added.message(), members=self.messages()).SerializeToString()

    def _put(self, member: MemberInfo, batch: WriteBatch) -> None:
        self._members[member.id] = member
        self.serial += 1
        batch.put(MEMBERS_BUCKET, _ID.pack(member.id), member.whole().SerializeToString())

    def _taken(self, peer_urls: Iterable[str], *, but: int) -> bool:
        urls = set(peer_urls)
        return any(not urls.isdisjoint(m.peer_urls) for m in self._members.values() if m.id != but)


def forced_out_name(member: int) -> str:
    """The name whose ban records that --force-new-cluster has removed the member. No member can have it."""
    return f"\0forced out {member:x}"


def _ban_id(name: str) -> int:
    """The removed ID that stores a ban: older releases keep it, and a restore drops it. No peer URL begins with NUL."""
    return _first_8_bytes(b"\0" + name.encode())


def _first_8_bytes(data: bytes) -> int:
    # etcd computes ids with SHA-1; security does not depend on it.
    digest = sha1(data, usedforsecurity=False).digest()
    number: int = _ID.unpack_from(digest)[0]
    return number
