"""The purpose of a learner, and when the leader promotes it automatically.

Not in etcd: it uses fields of the API's Member that etcd's clients ignore.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from trimaran.api import messages as pb


class LearnerMode(IntEnum):
    """The purpose of a learner; the numbers are those of the API's LearnerPolicy."""

    MANUAL = 0
    AUTO_PROMOTE = 1
    STANDBY = 2
    READ_ONLY = 3


class LearnerPolicy(NamedTuple):
    """Automatic promotion requires a log at most `lag_max` entries behind the leader's, for `wait_ms`."""

    mode: LearnerMode = LearnerMode.MANUAL
    lag_max: int = 0
    wait_ms: int = 0


MANUAL = LearnerPolicy()


def learner_policy(message: pb.Member) -> LearnerPolicy:
    """The policy of a member. An unknown mode counts as none: such a learner is promoted manually."""
    policy = message.learnerPolicy
    known = {int(mode): mode for mode in LearnerMode}
    return LearnerPolicy(known.get(int(policy.mode), LearnerMode.MANUAL), policy.lagMax, policy.waitMs)
