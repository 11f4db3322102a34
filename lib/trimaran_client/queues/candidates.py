"""Passes the free jobs that one take has read on to the next, which then needs no read of its own.

They are only hints: a claim checks that its job is still free, and a take waits only after a read of its own. They age
quickly, because a job that another consumer gives back is ahead of them. Threads use this without a lock.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.job_keys import Waiting

#: How long the jobs of a read may be taken without another.
FRESH_S: Final = 0.1
#: After another consumer has had a kept job, jobs in the queue's order are not kept for this long.
_DISTRUST_S: Final = 1.0


class Choice(NamedTuple):
    """Jobs to try, in this order, and until when they may be kept."""

    jobs: list[Waiting]
    fresh_until: float = -inf
    #: Other consumers are unlikely to try them in the same order.
    is_shuffled: bool = False
    was_kept: bool = False

    def shuffled(self) -> Choice:
        jobs = self.jobs.copy()
        SYSTEM.random.shuffle(jobs)
        return self._replace(jobs=jobs, is_shuffled=True)


class Candidates:
    """One for each queue object."""

    def __init__(self) -> None:
        #: Each take removes one before it adds one, so there are no more than takes at a time.
        self._kept: list[Choice] = []
        self._distrusted_until = -inf
        #: A job has been acknowledged in a backlog, so a spare lease may have a receipt.
        self.has_met_backlog = False

    def take(self) -> Choice | None:
        if not self._kept:
            return None
        with suppress(IndexError):  # another thread was faster
            choice = self._kept.pop()
            if SYSTEM.monotonic() < choice.fresh_until:
                return choice
        return None

    def keep_rest(self, choice: Choice) -> bool:
        """Its first job has succeeded. Returns whether others are kept."""
        if len(choice.jobs) < 2:
            return False
        self.has_met_backlog = True
        now = SYSTEM.monotonic()
        is_trusted = choice.is_shuffled or now >= self._distrusted_until
        if now >= choice.fresh_until or not is_trusted:
            return False
        self._kept.append(Choice(choice.jobs[1:], choice.fresh_until, choice.is_shuffled, was_kept=True))
        return True

    def drop(self) -> None:
        self._kept.clear()

    def distrust(self) -> None:
        self._distrusted_until = SYSTEM.monotonic() + _DISTRUST_S
