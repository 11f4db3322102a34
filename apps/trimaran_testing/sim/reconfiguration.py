"""No membership change that a leader accepts costs the quorum, unless the strict check is switched off.

A voter counts as missing once it has been absent for so long that the leader can know it. A new voter is missing too.
Source: docs/clusters.md ("One that could break the quorum is rejected").
"""

from __future__ import annotations

from typing import Final

from trimaran.order import ConfChange, EntryKind
from trimaran.state.membership import ChangeKind, MemberChange, decode_change
from trimaran_testing.sim.reign import Absence, Reign
from trimaran_testing.sim.violation import Violation

KEEPS_QUORUM: Final = "membership: quorum kept"
#: In election timeouts: 2.5 until a silent link is closed, and some slack.
_NOTICED_ELECTIONS: Final = 3


class Reconfigurations:
    """Checks the membership changes during one leader's term."""

    def __init__(self, reign: Reign) -> None:
        self._reign = reign
        self._host = host = reign.leader
        self._is_checked = not host.world.is_shared and host.member.config.strict_reconfig_check
        self._seen_index = host.member.order.status().last_index

    def missing(self) -> dict[int, Absence]:
        """The members that the leader must not count on. Empty if it does not check changes."""
        reign = self._reign
        noticed_s = reign.served_s - _NOTICED_ELECTIONS * self._host.member.config.election_s
        return {
            member: reason
            for member, (reason, since_s) in reign.absent.items()
            if self._is_checked and since_s <= noticed_s
        }

    def turned(self) -> None:
        if self._is_checked and (log := self._host.consensus).last_index != self._seen_index:
            entries, self._seen_index = log.tail(self._seen_index, log.last_index), log.last_index
            for entry in entries:
                if entry.kind is EntryKind.CONFIG and (context := ConfChange.decode(entry.data).context):
                    self._check(decode_change(context))

    def _check(self, change: MemberChange) -> None:
        changed = change.member.id
        before = {voter.id for voter in self._host.member.machine.members.voters()}
        missing: dict[int, str] = dict(self.missing())
        if change.kind is ChangeKind.ADD_LEARNER or not _has_quorum(before, missing):
            return
        after = before - {changed} if change.kind is ChangeKind.REMOVE else before | {changed}
        if change.kind is ChangeKind.ADD and len(after) > 2:  # a single member could not grow otherwise
            missing[changed] = "has not started"
        if not _has_quorum(after, missing):
            reasons = ", ".join(f"{member:x} {why}" for member, why in missing.items() if member in after)
            raise Violation(
                KEEPS_QUORUM,
                f"{self._host} accepts {change.kind.name} of {changed:x}, which leaves {len(after)} voters: {reasons}",
            )


def _has_quorum(voters: set[int], missing: dict[int, str]) -> bool:
    return 2 * len(voters.difference(missing)) > len(voters)
