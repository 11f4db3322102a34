"""Faults of the product that the simulator finds, and that are not fixed yet.

The draws and invariants that find one are switched off, unless a run names it (`RunSettings.looks_for`). A fix removes
the name here, and every condition on it. A release has none.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trimaran_testing.sim.programs.known_faults import FOUND_BY_PROGRAMS

FAILED_WRITES_RAISE_NOSPACE: Final = "failed-writes-raise-nospace"
MEMBER_IN_REPAIR_COUNTS: Final = "member-in-repair-counts-for-the-quorum"
STALLED_MEMBER_COUNTS: Final = "stalled-member-counts-for-the-quorum"
MUTE_MEMBER_COUNTS: Final = "mute-member-counts-for-the-quorum"
STOP_BLAMES_PLUGIN: Final = "stopping-member-blames-a-plugin"

#: By name, what goes wrong.
KNOWN_FAULTS: Final[Mapping[str, str]] = {
    FAILED_WRITES_RAISE_NOSPACE: "writes that have timed out still count against the quota, and raise NOSPACE",
    MEMBER_IN_REPAIR_COUNTS: "a membership change is accepted although its quorum needs a member that is being repaired",
    STALLED_MEMBER_COUNTS: "a membership change is accepted although its quorum needs a member whose disk hangs",
    MUTE_MEMBER_COUNTS: "a membership change is accepted although its quorum needs a member that cannot dial the leader",
    STOP_BLAMES_PLUGIN: "a stopping member reports a policy plugin that runs on threads as failed, and denies the request",
    **FOUND_BY_PROGRAMS,
}
