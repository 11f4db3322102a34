"""Results of `client.maintenance`: alarms, the state of one member, and hashes."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum


class AlarmKind(IntEnum):
    """The numbers are etcd's."""

    #: The space quota is exceeded. Writes that grow the store are refused until the alarm is cleared.
    NOSPACE = 1
    #: The members' data differs.
    CORRUPT = 2


@dataclass(frozen=True, slots=True)
class Alarm:
    """An alarm raised by a member. `kind` is a plain number if AlarmKind does not have it."""

    member_id: int
    kind: AlarmKind | int


@dataclass(frozen=True, slots=True)
class Status:
    """The state of one member. Ids are 0 for none; fields that an older server does not send are empty or 0.

    Attributes:
        version: the server's version, as reported to clients.
        db_size_bytes: size on disk, with free pages; `db_size_in_use_bytes` is without them.
        db_size_quota_bytes: the size at which the NOSPACE alarm is raised.
        leader: the id of the leader, as far as this member knows.
        raft_index: the last committed index; `raft_applied_index` is the last applied one.
        errors: the member's problems: alarms, a missing leader.
        downgrade_target: the target version of a downgrade in progress.
    """

    cluster_id: int
    member_id: int
    revision: int
    version: str
    db_size_bytes: int
    db_size_in_use_bytes: int
    leader: int
    raft_index: int
    raft_term: int
    raft_applied_index: int = 0
    is_learner: bool = False
    errors: tuple[str, ...] = ()
    storage_version: str = ""
    db_size_quota_bytes: int = 0
    downgrade_target: str = ""

    @property
    def is_leader(self) -> bool:
        return self.leader == self.member_id


@dataclass(frozen=True, slots=True)
class KeyspaceHash:
    """A hash over all keys at `hash_revision`. Hashes of two members are comparable only if both revisions are equal.

    Servers before etcd 3.6 do not send `hash_revision`; it is then the requested revision.
    """

    member_id: int
    hash: int
    compact_revision: int
    hash_revision: int
