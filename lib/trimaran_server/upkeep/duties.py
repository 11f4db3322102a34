"""Starts the background duties of a member."""

from __future__ import annotations

from functools import partial

from trimaran.hooks.log import Logger
from trimaran.member.member import Member
from trimaran.runtime.failure import SPLIT_ADVICE
from trimaran.runtime.storage.stores import Stores
from trimaran_server.upkeep import absence, auto_compaction, reach, space_alarm, tiebreaker
from trimaran_server.upkeep.corruption import CorruptionCheck
from trimaran_server.upkeep.promotion import Promoter
from trimaran_server.upkeep.schedule import Schedule
from trimaran_server.upkeep.verdict import Comparison

_OUTVOTED_ADVICE = "these members repair themselves; if a CORRUPT alarm names them, see docs/disaster-recovery.md"


def begin_duties(member: Member, corruption: CorruptionCheck, stores: Stores, log: Logger) -> None:
    """Start the member's periodic tasks."""
    schedule = Schedule(member, stores)
    auto_compaction.start(member, schedule)
    space_alarm.start(member)
    reach.start(member)
    tiebreaker.start(member)
    absence.start(member, log)
    Promoter(member).start()
    corruption.start(schedule)


def open_corruption_check(member: Member, log: Logger, repairs: bool) -> CorruptionCheck:
    """A check that logs the result of each round. `repairs`: this member can repair itself."""
    check = CorruptionCheck(member, repairs=repairs)
    check.on_round = partial(_log_round, log)
    return check


def _log_round(log: Logger, comparison: Comparison) -> None:
    shown = {
        "revision": comparison.revision,
        "not_compared": [f"{member:x}" for member in comparison.silent],
    }
    if comparison.is_split:
        log.error("members_differ", corrupt=[], next_step=SPLIT_ADVICE, **shown)
    elif comparison.corrupt:
        corrupt = [f"{member:x}" for member in comparison.corrupt]
        log.error("members_differ", corrupt=corrupt, next_step=_OUTVOTED_ADVICE, **shown)
    elif comparison.silent:
        log.warning("members_not_compared", **shown)
    else:
        log.info("members_agree", **shown)
