"""Jobs: blocking work on a store, run elsewhere one at a time, as the code that submits it sees them.

The runtime gives each store its own thread (worker.py); the simulator runs jobs in its loop. Nothing here awaits.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol, TypeVar

from trimaran.hooks.storage import LogStore, StateStore
from trimaran.member.base.steps import Resume, Steps
from trimaran.mvcc.values import UNLIMITED

T = TypeVar("T")


class Jobs(Protocol):
    def submit(self, job: Callable[[], T], done: Callable[[T | Exception], None], *, short: bool = False) -> None:
        """Run `job` after all earlier ones. Calls `done` with its result, or with the exception it raised.

        `done` is called on the member's thread, between its turns. `short`: the job may run immediately on the calling
        thread; `done` is then called before this returns.
        """
        ...


@dataclass
class StoreJobs:
    """A member's stores, and the workers of each. `closing` tells long jobs to stop."""

    log: LogStore
    state: StateStore
    log_worker: Jobs
    state_worker: Jobs
    snapshot_worker: Jobs
    closing: bool = False
    value_cache_bytes: int = field(default=UNLIMITED, kw_only=True)


def carried_out(jobs: Jobs, job: Callable[[], object], in_turn: Callable[[Callable[[], None]], None]) -> Steps:
    """Run a job, and continue with its result in a turn of the member. Its exception is raised here."""

    def wait(resume: Resume) -> None:
        jobs.submit(job, lambda result: in_turn(partial(resume, result)))

    result = yield wait
    if isinstance(result, Exception):
        raise result
    return result
