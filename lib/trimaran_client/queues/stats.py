"""Counts the jobs of a work queue by their state, in one request."""

from __future__ import annotations

from dataclasses import dataclass

from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Get, prefix_bounds
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.front import FrontReader
from trimaran_client.queues.job_keys import DONE, QueueKeys, is_job_id


@dataclass(frozen=True, slots=True)
class QueueStats:
    """The result of `queue.stats`.

    Attributes:
        ready: the jobs that wait for a consumer.
        scheduled: those that wait for their time: delayed and deferred jobs, and retries.
        running: those that a consumer has taken.
        dead: the dead letters.
        age_s: how long the oldest ready job has been ready, by this machine's clock; 0 if there is none.
    """

    ready: int
    scheduled: int
    running: int
    dead: int
    age_s: float


async def read_stats(backend: Backend, keys: QueueKeys) -> QueueStats:
    now = SYSTEM.unix_time()
    due_retries, later_retries = keys.split(keys.retries, now)
    due_delayed, later_delayed = keys.split(keys.delayed, now)
    due_ranges = keys.new_range, due_retries, due_delayed
    ranges = *due_ranges, later_retries, later_delayed
    claims_with_values = Get(*keys.claim_range)
    others = claims_with_values, Get(*prefix_bounds(keys.dead), count_only=True)
    front = await FrontReader(keys, 1).read(backend, ranges, *others)
    due = front.parts[: len(due_ranges)]
    all_claims, moved_letters = front.others

    # A claim's job is still in its place, unless it has been acknowledged.
    claims = [kv for kv in all_claims if is_job_id(kv.key.removeprefix(keys.claims)) and kv.value != DONE]
    parked = sum(map(keys.is_parked, claims))
    unclaimed = max(0, sum(part.size for part in front.parts) - len(claims))
    ready = max(0, sum(part.size for part in due) - len(claims))
    ready_since = min((job.ready_at for part in due for job in part.free), default=now)
    return QueueStats(
        ready=ready,
        scheduled=unclaimed - ready,
        running=len(claims) - parked,
        dead=moved_letters.count + parked,
        age_s=max(0.0, now - ready_since),
    )
