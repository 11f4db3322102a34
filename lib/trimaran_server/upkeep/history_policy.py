"""How much history a member keeps. Only a lone embedded store without a retention leaves the first stage. Pure.

    stage      the store                                  drops its oldest history
    INHERITED  may be a server's or an earlier release's  when it is nearly full, or a write does not fit
    GROWING    was created embedded, and has all of it    at VERSIONS_MAX, or at three quarters of the quota
    BOUNDED    was GROWING, and has dropped some          whenever it exceeds the bounds

The *room* is the part of the quota that the current data leaves. In the first stage, the history keeps most of it.
In the others, the bounds are VERSIONS_KEPT, and what the current data leaves of half of the quota. If that is little or
nothing, the history still gets a part of the room, because scans, transactions and slow watches need recent revisions.
"""

from __future__ import annotations

from enum import Enum
from math import inf
from typing import Final, NamedTuple

#: Numbers of old versions. Opening takes about five seconds per million.
VERSIONS_WARNED = 250_000
VERSIONS_MAX = 3_000_000
VERSIONS_KEPT = 250_000
#: A compaction drops at least this share of a bound, so that the next write does not need another.
_SLACK: Final = 0.1
#: The history may always have this share of the space that the current data leaves.
_SHARE_MIN: Final = 1 / 8
#: The share of the room that an INHERITED store's history has after a compaction.
_SHARE_KEPT: Final = 3 / 4
#: While writes still fit, no history is dropped to gain less than this share of the quota.
_GAIN_MIN: Final = 0.01


class Stage(Enum):
    INHERITED = "inherited"
    GROWING = "growing"
    BOUNDED = "bounded"


class Usage(NamedTuple):
    """A store's use of space.

    `history_bytes` is an estimated part of `used_bytes`. `quota_bytes` is infinite if there is no quota.
    """

    old_versions: int
    history_bytes: int
    used_bytes: int
    quota_bytes: float

    @property
    def live_bytes(self) -> int:
        return self.used_bytes - self.history_bytes

    @property
    def room_bytes(self) -> float:
        return max(0, self.quota_bytes - self.live_bytes)

    def blocks(self, write_bytes: int) -> bool:
        """Whether a write does not fit now, but would fit into an empty store."""
        return 0 < write_bytes < self.quota_bytes <= self.used_bytes + write_bytes


class Kept(NamedTuple):
    """The newest history within both limits."""

    versions: int
    size_bytes: float


def history_to_keep(stage: Stage, usage: Usage, write_bytes: int) -> Kept | None:
    """How much history to keep; None for all. `write_bytes`: the size of a write that waits for space, or 0."""
    room_bytes = max(0, usage.room_bytes - write_bytes)
    if stage is Stage.INHERITED:
        return Kept(usage.old_versions, _SHARE_KEPT * room_bytes) if usage.blocks(write_bytes) else None
    bytes_max = min(room_bytes, max(usage.quota_bytes / 2 - usage.live_bytes, _SHARE_MIN * room_bytes))
    is_large = usage.history_bytes > bytes_max or usage.blocks(write_bytes)
    if stage is Stage.GROWING:
        is_due = usage.old_versions >= VERSIONS_MAX or (is_large and usage.used_bytes >= usage.quota_bytes * 3 / 4)
    else:
        is_due = is_large or usage.old_versions > (1 + _SLACK) * VERSIONS_KEPT
    if is_due or usage.blocks(write_bytes):
        return Kept(VERSIONS_KEPT, (1 - _SLACK) * bytes_max if is_large else inf)
    return None


def history_to_keep_early(usage: Usage, filled_share: float) -> Kept | None:
    """For an INHERITED store whose writes still fit: None, until the history has filled that share of the room."""
    kept_bytes = _SHARE_KEPT * usage.room_bytes
    is_due = usage.history_bytes >= filled_share * usage.room_bytes
    is_worthwhile = usage.history_bytes - kept_bytes >= _GAIN_MIN * usage.quota_bytes
    return Kept(usage.old_versions, kept_bytes) if is_due and is_worthwhile else None


def needs_warning(stage: Stage, usage: Usage) -> bool:
    """Whether the history is long or large. A few large versions count too, or they would be dropped without a warning."""
    is_long = usage.old_versions >= VERSIONS_WARNED or usage.history_bytes >= usage.quota_bytes / 2
    return is_long and stage is not Stage.BOUNDED
