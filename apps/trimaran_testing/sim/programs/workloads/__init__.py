"""What each role of a program does, and which promises it checks. ../plan.py draws the roles."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from trimaran_testing.sim.programs.plan import RECORDED_ROLES
from trimaran_testing.sim.programs.program import Workload
from trimaran_testing.sim.programs.workloads import (
    barriers,
    counters,
    followers,
    locks,
    operating,
    periodic,
    queues,
    readers,
    recorded,
    services,
    sessions,
)

WORKLOADS: Final[Mapping[str, Workload]] = {
    **dict.fromkeys(RECORDED_ROLES, recorded.run_script),
    "session": sessions.keep_sessions,
    "lock": locks.use_locks,
    "election": locks.campaign,
    "semaphore": locks.use_semaphores,
    "read-write lock": locks.use_rw_locks,
    "observer": locks.observe,
    "lock service": services.use_locks,
    "election service": services.campaign,
    "observer service": services.observe,
    "barrier": barriers.use_barriers,
    "double barrier": barriers.use_double_barriers,
    "queue": queues.use_queues,
    "work queue": queues.use_work_queue,
    "periodic job": periodic.run_periodically,
    "counter": counters.count,
    "writer": followers.write,
    "cache": followers.follow_cache,
    "resolver": followers.follow_resolver,
    "live value": followers.follow_live_value,
    "watch": followers.follow_watch,
    "mirror": followers.follow_with_mirror,
    "leasing": readers.use_leasing,
    "ordered": readers.read_in_order,
    "operator": operating.operate,
}
