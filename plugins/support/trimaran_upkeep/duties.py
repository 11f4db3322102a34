"""Starts the background duties of a member."""

from __future__ import annotations

from trimaran.member.member import Member
from trimaran.member.version_keeper import VersionKeeper
from trimaran_upkeep import auto_compaction, reach, space_alarm
from trimaran_upkeep.corruption import CorruptionCheck
from trimaran_upkeep.promotion import Promoter


def begin_duties(member: Member, corruption: CorruptionCheck, versions: VersionKeeper) -> None:
    """Start the member's periodic tasks."""
    auto_compaction.start(member)
    space_alarm.start(member)
    reach.start(member)
    Promoter(member).start()
    corruption.start()
    versions.start()
