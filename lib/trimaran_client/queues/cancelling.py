"""Finds a job by its ID, and deletes it.

A job that has never moved is where its ID says, and one that has moved has a note with its key. Only if both miss are the
timed jobs searched, because release 0.9 leaves neither trace, and the server may have refused the note.
"""

from __future__ import annotations

from collections.abc import Iterable

from trimaran.api.keyrange import KeyRange
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.scanning import Pages
from trimaran_client.data.requests import Delete, Get, Key
from trimaran_client.data.values import KeyValue
from trimaran_client.queues.front import read_together
from trimaran_client.queues.job_keys import QueueKeys, is_job_id


async def cancel_job(client: BaseClient, keys: QueueKeys, job_id: bytes) -> bool:
    if not is_job_id(job_id):
        return False
    # Its consumer loses the job with the claim, and cannot acknowledge it late without the counter.
    others = [Delete(keys.claims + job_id), Delete(keys.attempts + job_id), *keys.deleting_notes(job_id)]
    while place := await _find(client.backend, keys, job_id):
        if await client.txn(compare=[Key(place).exists], success=[Delete(place), *others]):
            return True
    return False


async def _find(backend: Backend, keys: QueueKeys, job_id: bytes) -> bytes | None:
    """The key of the job, unless it is finished or a dead letter."""
    first_place = keys.first_place(job_id)
    reads = [Get(keys.claims + job_id), Get(first_place, count_only=True), Get(keys.moved + job_id)]
    claim, unmoved, note = await read_together(backend, reads)
    if any(map(keys.is_parked, claim)):
        return None
    if unmoved.count:
        return first_place
    for kv in note:
        [noted] = await read_together(backend, [Get(keys.all + kv.value, keys_only=True)])
        if (place := _place_among(keys, job_id, noted.kvs)) is not None:
            return place
    ranges = [keys.retry_range]
    if first_place.startswith(keys.jobs):  # the ID of a job that 0.9 has delayed does not show that
        ranges.append(keys.delayed_range)
    for each in ranges:
        pages = Pages(backend, KeyRange(*each), revision=note.revision, keys_only=True)
        while page := await pages.next_page():
            if (place := _place_among(keys, job_id, page)) is not None:
                return place
    return None


def _place_among(keys: QueueKeys, job_id: bytes, kvs: Iterable[KeyValue]) -> bytes | None:
    ending = b"/" + job_id
    return next((kv.key for kv in kvs if kv.key.endswith(ending) and keys.waiting(kv)), None)
