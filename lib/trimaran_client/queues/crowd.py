"""Finds the free jobs of a queue with many running ones, without reading all their claims.

Jobs are taken in the order of their IDs, so the free ones are usually among or behind the last claims. Counts show whether
that is so: each claim belongs to one job that is due, so all other due jobs are free. If some of those are elsewhere, as
after a consumer's death, the caller must read everything.

For example, 1,000 claims and 1,005 due jobs leave five free ones. If five are found behind the last claims, those are all.
A claim whose job was deleted by hand spoils that count until it ends, and can hide one job for that long.
"""

from __future__ import annotations

from typing import cast

from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Get, Key, Txn
from trimaran_client.data.values import RangePage
from trimaran_client.data.wall_clock import CLOCK_SKEW_S
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.front import Front, Part
from trimaran_client.queues.job_keys import QueueKeys


async def read_behind_crowd(
    keys: QueueKeys, delay_max_s: float, backend: Backend, last: RangePage, *, may_be_empty: bool
) -> Front | None:
    """`last` has the last claims. Returns the new jobs, and then parts with those that are not due; or None."""
    # Now and then everything is read, in case a foreign key spoils the counts. On average, that costs a page.
    if SYSTEM.random.random() * last.count < len(last):
        return None
    first_id = last.kvs[-1].key.removeprefix(keys.claims)
    now = SYSTEM.unix_time()
    due_retries, later_retries = keys.split(keys.retries, now)
    due_delayed, later_delayed = keys.split(keys.delayed, now)
    _, implausible_retries = keys.split(keys.retries, now + delay_max_s + CLOCK_SKEW_S)
    counted = keys.claim_range, keys.new_range, due_retries, due_delayed
    reads = (
        Get(keys.claims + first_id, keys.claim_range[1], 2 * len(last), keys_only=True),
        Get(keys.jobs + first_id, keys.new_range[1], 3 * len(last), keys_only=True),
        *(Get(*each, count_only=True) for each in counted),
        *(Get(*each, len(last), keys_only=True) for each in (later_retries, implausible_retries, later_delayed)),
    )
    # A claim that was written again may have outlasted its job.
    result = await backend.txn(Txn((Key(*keys.claim_range).version == 1,), reads))
    if not result.succeeded:
        return None
    claims, jobs, all_claims, all_new, all_retries, all_delayed, *later = cast("tuple[RangePage, ...]", result.results)
    claimed = {kv.key.removeprefix(keys.claims) for kv in claims}
    own = [job for job in map(keys.waiting, jobs) if job]
    free = [job for job in own if job.id not in claimed]
    free_here = jobs.count - len(jobs) + len(free)
    free_anywhere = all_new.count + all_retries.count + all_delayed.count - all_claims.count
    if claims.more or len(own) < len(jobs) or free_here != free_anywhere:
        return None
    if not (free or may_be_empty):
        return None
    timed = [Part([job for job in map(keys.waiting, page) if job], page.count) for page in later]
    if any(not job.wait_s(now, delay_max_s) for part in timed for job in part.free):  # it may have a claim
        return None
    return Front([Part(free, all_new.count), *timed], (), result.revision)
