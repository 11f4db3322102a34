"""The cluster's version, which limits the kinds of entries in the log, and the target of a downgrade.

Owns two keys of bucket "meta" and the bodies of two kinds of entries. member/duties/version_keeper.py decides about changes.
Invariants: entries of a new version are only logged after the step to that version, so every member applies the step
first; a member that does not understand the new version does not apply the step, and stops.
Source: etcd server/etcdserver/version/monitor.go, api/membership/cluster.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from struct import error as StructError  # noqa: N812 - a class
from typing import NamedTuple

from trimaran.api.errors import DowngradeInProcess, InvalidDowngradeTargetVersion
from trimaran.mvcc.batch import WriteBatch
from trimaran.state import meta
from trimaran.state.entry import SINCE, EntryError, Kind
from trimaran.state.version import FLOOR, VERSIONS, Version

VERSION_KEY = b"cluster_version"
TARGET_KEY = b"downgrade_target"

_VERSION = Struct(">HHH")
#: Stands for "no target".
NO_VERSION = Version(0, 0, 0)


class Step(NamedTuple):
    """A change from one version to another. It has no effect if the cluster is no longer at the first one."""

    before: Version
    after: Version

    def encode(self) -> bytes:
        return encode_version(self.before) + encode_version(self.after)


class Span(NamedTuple):
    """The versions of a run of entries: replaying them needs `highest`, and the state after them has `last`."""

    highest: Version
    last: Version


def decode_step(body: bytes) -> Step:
    """Raises EntryError."""
    if len(body) != 2 * _VERSION.size:
        raise EntryError(f"malformed version change of {len(body)} bytes")
    return Step(decode_version(body[: _VERSION.size]), decode_version(body[_VERSION.size :]))


def encode_version(version: Version | None) -> bytes:
    return _VERSION.pack(*(version or NO_VERSION))


def decode_version(data: bytes) -> Version:
    """Raises EntryError."""
    try:
        return Version(*_VERSION.unpack(data))
    except StructError as error:
        raise EntryError(f"malformed version of {len(data)} bytes: {error}") from error


class ClusterVersion:
    """Attributes:
    current: the cluster's version.
    highest: its highest value since the last `take_span`.
    target: the target of a downgrade in progress; None without one.
    is_timed: `allows(Kind.TIMED)`, which each applied entry needs.
    is_below_floor: `current < FLOOR`, which each proposal needs.
    understood: the versions that this build supports, ascending; the last is its own.
    """

    def __init__(self, understood: Sequence[Version] = VERSIONS) -> None:
        self.understood = understood
        self.current = self.highest = understood[0]
        self.is_timed = self.allows(Kind.TIMED)
        self.is_below_floor = self.current < FLOOR
        self.target: Version | None = None

    @property
    def own(self) -> Version:
        return self.understood[-1]

    @property
    def below(self) -> Version | None:
        """The version before the cluster's; None if this build serves at none."""
        lower = [version for version in self.understood if FLOOR <= version < self.current]
        return lower[-1] if lower else None

    def load(self, current: bytes | None, target: bytes | None) -> None:
        """Raises EntryError."""
        if current is not None:
            self._move_to(decode_version(current))
        if target is not None:
            self.target = decode_version(target)

    def _move_to(self, version: Version) -> None:
        self.current = version
        self.highest = max(self.highest, version)
        self.is_timed = self.allows(Kind.TIMED)
        self.is_below_floor = self.current < FLOOR

    def take_span(self) -> Span:
        """The versions of the entries since the last call."""
        span = Span(self.highest, self.current)
        self.highest = self.current
        return span

    def objection(self, version: Version) -> str:
        """Why this build cannot join a cluster at `version`; "" if it can."""
        return objection(version, self.understood)

    def allows(self, kind: Kind) -> bool:
        """Whether entries of this kind may be logged at the cluster's version."""
        return kind not in SINCE or SINCE[kind] <= self.current

    def begin_at_own(self, batch: WriteBatch) -> None:
        """For the first state of a cluster that this member founds alone."""
        self._move_to(self.own)
        batch.put(meta.BUCKET, VERSION_KEY, encode_version(self.own))

    def step(self, step: Step, batch: WriteBatch) -> None:
        """Apply a step. Every member decides the same; the caller has checked `objection`."""
        asked_for = step.after == self.target if step.after < step.before else self.target is None
        if step.before == self.current and asked_for:
            self._move_to(step.after)
            batch.put(meta.BUCKET, VERSION_KEY, encode_version(step.after))

    def begin_downgrade(self, target: Version, batch: WriteBatch) -> None:
        """Raises DowngradeInProcess, InvalidDowngradeTargetVersion."""
        if self.target is not None:
            raise DowngradeInProcess
        if target >= self.current:
            raise InvalidDowngradeTargetVersion
        self.target = target
        batch.put(meta.BUCKET, TARGET_KEY, encode_version(target))

    def end_downgrade(self, batch: WriteBatch) -> None:
        """End the downgrade, because it is complete or cancelled. Does nothing without one."""
        if self.target is not None:
            self.target = None
            batch.delete(meta.BUCKET, TARGET_KEY)


def objection(version: Version, understood: Sequence[Version] = VERSIONS) -> str:
    """Why a build that supports these versions cannot join a cluster at `version`; "" if it can."""
    if version in understood:
        return ""
    own = f"this build has version {understood[-1]} and supports {', '.join(map(str, understood))}"
    if version > understood[-1]:
        return f"the cluster is at version {version}, but {own}: start the newer build, or downgrade the cluster first"
    return f"the cluster is at version {version}, but {own}: first upgrade with a build that supports both"
