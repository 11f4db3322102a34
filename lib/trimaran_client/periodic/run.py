"""What a periodic job's function knows about its run."""

from __future__ import annotations

from datetime import datetime

from trimaran_client.data.requests import Compare
from trimaran_client.locks.inner_claim import InnerClaim


class Run:
    """The argument of a periodic job's function, if that takes one. Any thread can use it.

    Attributes:
        due_at: the scheduled time, in UTC. Of several missed times, the last for an interval, and otherwise the first.
        held, fencing_token: those of the run's lock.
    """

    def __init__(self, claim: InnerClaim, due_at: datetime) -> None:
        self._claim = claim
        self.due_at = due_at
        self.fencing_token = claim.fencing_token

    @property
    def held(self) -> Compare:
        return self._claim.held

    @property
    def lost(self) -> bool:
        """Whether the function should stop: its lock is lost, or a stop has waited long enough."""
        return self._claim.lost

    def check(self) -> None:
        """Raise LockLost if the run is `lost`."""
        self._claim.check()
