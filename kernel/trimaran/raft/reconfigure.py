"""The effect of a configuration change on a configuration.

Pure. Knows neither the log nor when a change may be proposed (leadership.py allows one at a time).
Invariants of a configuration: after a change there is at least one voter; learners are in neither half of the voters;
learners_next is a subset of the outgoing half and disjoint from the incoming one; outside a joint configuration
voters_outgoing and learners_next are empty and auto_leave is False.
Source: Raft paper 6, thesis 4.3; etcd-io/raft confchange (behaviour).
"""

from __future__ import annotations

from trimaran.order.conf_change import ConfChange, ConfChangeKind, ConfChangeTransition
from trimaran.order.errors import ConfChangeError
from trimaran.order.types import ConfState


class _Draft:
    """A configuration being changed. Sets are never iterated, only searched, and sorted for the result."""

    def __init__(self, conf: ConfState) -> None:
        self.voters = set(conf.voters)
        self.outgoing = set(conf.voters_outgoing)
        self.learners = set(conf.learners)
        self.learners_next = set(conf.learners_next)
        self.auto_leave = conf.auto_leave

    def change(self, kind: ConfChangeKind, member: int) -> None:
        if member == 0:
            raise ConfChangeError("0 is not a valid member id")
        self.voters.discard(member)
        self.learners.discard(member)
        self.learners_next.discard(member)
        if kind is ConfChangeKind.ADD_VOTER:
            self.voters.add(member)
        elif kind is ConfChangeKind.ADD_LEARNER:
            # Still a voter of the outgoing half: it becomes a learner only when that half is left.
            (self.learners_next if member in self.outgoing else self.learners).add(member)

    def enter_joint(self, *, auto_leave: bool) -> None:
        self.outgoing = set(self.voters)
        self.auto_leave = auto_leave

    def leave_joint(self) -> None:
        self.learners |= self.learners_next
        self.learners_next = set()
        self.outgoing = set()
        self.auto_leave = False

    def conf(self) -> ConfState:
        return ConfState(
            tuple(sorted(self.voters)),
            tuple(sorted(self.learners)),
            tuple(sorted(self.outgoing)),
            tuple(sorted(self.learners_next)),
            self.auto_leave,
        )


def changed(conf: ConfState, change: ConfChange) -> ConfState:
    """The configuration after `change`. Raises ConfChangeError if the change does not fit `conf`."""
    draft = _Draft(conf)
    if change.leaves_joint:
        if not conf.joint:
            raise ConfChangeError("the configuration is not joint: there is nothing to leave")
        draft.leave_joint()
        return draft.conf()
    if conf.joint:
        raise ConfChangeError("the configuration is joint: it must be left before the next change")
    if change.enters_joint:
        draft.enter_joint(auto_leave=change.transition is not ConfChangeTransition.JOINT_EXPLICIT)
    for kind, member in change.changes:
        draft.change(kind, member)
    if not draft.voters:
        raise ConfChangeError("the change would remove every voter")
    return draft.conf()
