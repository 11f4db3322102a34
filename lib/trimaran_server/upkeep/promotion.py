"""Learners: when the leader promotes them. The table of RPCs (api/services.py) says which requests they serve.

As in etcd, a learner serves serializable reads and little else, and is promoted manually. Its own policy
(state/membership.py) may add to that, as etcd's learner design proposes: promotion once its log has kept up for a
while, promotion as a standby after a voter has failed, or serving reads permanently. Only the leader promotes,
through the log, so a leader without a quorum cannot promote.
Source: etcd's docs, "Learner", "Features in the future".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from trimaran.api.errors import ApiError
from trimaran.api.learner_policy import LearnerMode
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.order import ProgressStatus
from trimaran.state.membership import ChangeKind, MemberChange, MemberInfo

if TYPE_CHECKING:
    from trimaran.member.member import Member

#: Interval of the leader's checks, in seconds.
CHECK_INTERVAL_S: Final = 0.5


class Promoter:
    """Promotes learners by their policy while this member leads. `start` begins; it runs as long as the member."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._near_since: dict[int, float] = {}
        self._checked_at = member.timers.now
        self._asked = False

    def start(self) -> None:
        self._checked_at = self._member.timers.now
        self._member.timers.call_after(CHECK_INTERVAL_S, self._check)

    def _check(self) -> None:
        member = self._member
        if member.is_leader:
            self._promote_due()
        else:
            self._near_since.clear()
        if member.stopped is None:
            self.start()

    def _promote_due(self) -> None:
        learners = [member for member in self._member.machine.members.all() if member.is_learner]
        if not learners:
            return
        status = self._member.order.status()
        progress = {each.id: each for each in status.progress}
        for learner in learners:
            if learner.policy.mode in (LearnerMode.AUTO_PROMOTE, LearnerMode.STANDBY):
                self._note(learner, progress.get(learner.id), status.last_index)
                if not self._asked and self._due(learner):
                    self._promote(learner)

    def _note(self, learner: MemberInfo, progress: ProgressStatus | None, last_index: int) -> None:
        near = progress is not None and progress.active and progress.match + learner.policy.lag_max >= last_index
        if not near:
            self._near_since.pop(learner.id, None)
        else:
            self._near_since.setdefault(learner.id, self._member.timers.now)

    def _due(self, learner: MemberInfo) -> bool:
        near_since = self._near_since.get(learner.id)
        if near_since is None:
            return False
        now, wait_s = self._member.timers.now, learner.policy.wait_ms / 1000
        if learner.policy.mode is LearnerMode.AUTO_PROMOTE:
            return now - near_since >= wait_s
        # Silence counts up to the previous check: since then, this member itself may have been paused.
        voters = self._member.machine.members.voters()
        return any(self._checked_at - self._heard_at(voter) >= wait_s for voter in voters)

    def _heard_at(self, voter: MemberInfo) -> float:
        """When the voter last sent something; for one that never did, when this member became the leader."""
        member = self._member
        if voter.id == member.id:
            return member.timers.now
        return max(member.heard_at.get(voter.id, 0.0), member.leader_since)

    def _promote(self, learner: MemberInfo) -> None:
        """Propose the promotion. If it is refused or lost, a later check tries again."""
        member = self._member
        self._asked = True

        def done(_: bytes | ApiError) -> None:
            self._asked = False

        change = MemberChange(ChangeKind.PROMOTE, 0, learner, member.config.learners_max)
        member.peer_rpcs.call_leader(PeerMethod.MEMBER_CHANGE, change.encode(), done)
