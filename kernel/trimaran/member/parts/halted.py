"""The order of a member that takes no part in its cluster, while its stores are being replaced."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from trimaran.order import UNKNOWN, CoreStatus, LeaderUnknown, ProposalDropped, Ready, Role


class HaltedOrder:
    """Implements order.Order: a follower without a leader, which stays where `last` has left off."""

    def __init__(self, last: CoreStatus) -> None:
        self.id, self.term, self.commit = last.id, last.term, last.commit
        self.role = Role.FOLLOWER
        self.leader = self.forwards_to = 0
        self.consensus = None
        self._status = replace(last, role=self.role, leader=0, transferee=0, progress=())

    def propose(self, payloads: Sequence[bytes]) -> None:  # noqa: ARG002
        raise ProposalDropped("this member is being repaired")

    def read_index(self, context: bytes) -> None:  # noqa: ARG002
        raise LeaderUnknown("this member is being repaired")

    def index_at_once(self) -> int:
        return UNKNOWN

    def has_ready(self) -> bool:
        return False

    def ready(self) -> Ready:
        return Ready(0)

    def status(self) -> CoreStatus:
        return self._status

    def tick(self) -> None: ...
    def persisted(self, number: int) -> None: ...
    def applied_to(self, index: int) -> None: ...
