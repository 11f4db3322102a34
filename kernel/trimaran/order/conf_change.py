"""Changes of a configuration, and their binary form.

Knows neither the log nor when a change may be proposed. Its effect on a configuration is up to the consensus.
Source: etcd-io/raft confchange (behaviour).
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, error
from typing import Final, NamedTuple

#: First byte of an encoded change. Other numbers are refused.
CONF_CHANGE_VERSION: Final = 1

_HEAD: Final = Struct(">BBHI")  # version, transition, number of changes, bytes of context
_CHANGE: Final = Struct(">BQ")  # kind, member id


class ConfChangeKind(IntEnum):
    """Stored in the log: the numbers never change."""

    ADD_VOTER = 1
    ADD_LEARNER = 2
    REMOVE = 3


class ConfChangeTransition(IntEnum):
    """How the new configuration is reached. Stored in the log: the numbers never change.

    AUTO changes a single member directly, and several through a joint configuration that the leader leaves
    automatically. The other two always use a joint configuration. The leader leaves it automatically (JOINT_IMPLICIT),
    or when an empty `ConfChange` is proposed (JOINT_EXPLICIT).
    """

    AUTO = 0
    JOINT_IMPLICIT = 1
    JOINT_EXPLICIT = 2


class ConfChange(NamedTuple):
    """Changes made in one step. Without any changes, it leaves a joint configuration.

    Changes are applied in order. Adding an existing member moves it between voters and learners; removing an unknown
    one does nothing. `context` is opaque data of the proposer.
    """

    changes: tuple[tuple[ConfChangeKind, int], ...] = ()
    context: bytes = b""
    transition: ConfChangeTransition = ConfChangeTransition.AUTO

    @property
    def leaves_joint(self) -> bool:
        return not self.changes

    @property
    def enters_joint(self) -> bool:
        return len(self.changes) > 1 or (bool(self.changes) and self.transition is not ConfChangeTransition.AUTO)

    def encode(self) -> bytes:
        head = _HEAD.pack(CONF_CHANGE_VERSION, self.transition, len(self.changes), len(self.context))
        return b"".join((head, *(_CHANGE.pack(kind, member) for kind, member in self.changes), self.context))

    @classmethod
    def decode(cls, data: bytes) -> ConfChange:
        """Raises ValueError for anything that `encode` cannot have written."""
        try:
            version, transition, count, context_bytes = _HEAD.unpack_from(data)
            if version != CONF_CHANGE_VERSION:
                raise ValueError(f"unsupported configuration change version {version}; expected {CONF_CHANGE_VERSION}")
            end = _HEAD.size + count * _CHANGE.size
            if len(data) != end + context_bytes:
                raise ValueError(f"configuration change of {len(data)} bytes; its header says {end + context_bytes}")
            changes = tuple(
                (ConfChangeKind(kind), member) for kind, member in _CHANGE.iter_unpack(data[_HEAD.size : end])
            )
            return cls(changes, data[end:], ConfChangeTransition(transition))
        except error as exc:
            raise ValueError(f"truncated configuration change: {exc}") from exc
