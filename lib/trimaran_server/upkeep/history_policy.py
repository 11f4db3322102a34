"""How much history an embedded store keeps if it has no retention. Pure.

    stage      the store                                  drops its oldest history
    INHERITED  may be a server's or an earlier release's  only for a write that does not fit
    GROWING    was created embedded, and has all of it    also at VERSIONS_MAX, or at three quarters of the quota
    BOUNDED    was GROWING, and has dropped some          also whenever it exceeds the bounds

The bounds are VERSIONS_KEPT, and what the current data leaves of half of the quota. If that is little or nothing, the
history still gets a part of the remaining space, because scans, transactions and slow watches need recent revisions.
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

    def blocks(self, write_bytes: int) -> bool:
        """Whether a write does not fit now, but would fit into an empty store."""
        return 0 < write_bytes < self.quota_bytes <= self.used_bytes + write_bytes


class Kept(NamedTuple):
    """The newest history within both limits."""

    versions: int
    size_bytes: float


def history_to_keep(stage: Stage, usage: Usage, write_bytes: int) -> Kept | None:
    """How much history to keep; None for all. `write_bytes`: the size of a write that waits for space, or 0."""
    room_bytes = max(0, usage.quota_bytes - usage.live_bytes - write_bytes)
    bytes_max = min(room_bytes, max(usage.quota_bytes / 2 - usage.live_bytes, _SHARE_MIN * room_bytes))
    is_large = usage.history_bytes > bytes_max or usage.blocks(write_bytes)
    if stage is Stage.GROWING:
        is_due = usage.old_versions >= VERSIONS_MAX or (is_large and usage.used_bytes >= usage.quota_bytes * 3 / 4)
    else:
        is_due = stage is Stage.BOUNDED and (is_large or usage.old_versions > (1 + _SLACK) * VERSIONS_KEPT)
    if is_due or usage.blocks(write_bytes):
        return Kept(VERSIONS_KEPT, (1 - _SLACK) * bytes_max if is_large else inf)
    return None


def needs_warning(stage: Stage, usage: Usage) -> bool:
    """Whether the history is long or large. A few large versions count too, or they would be dropped without a warning."""
    is_long = usage.old_versions >= VERSIONS_WARNED or usage.history_bytes >= usage.quota_bytes / 2
    return is_long and stage is not Stage.BOUNDED
