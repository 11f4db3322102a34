"""Finds a job by its ID, to report its state or to delete it.

A job that has never moved is where its ID says, and one that has moved has a note with its key. Only if both miss are the
timed jobs searched, because release 0.9 leaves neither trace, and the server may have refused the note.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from trimaran.api.keyrange import KeyRange
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.scanning import Pages
from trimaran_client.data.requests import Delete, Get, Key
from trimaran_client.data.values import KeyValue, RangePage
from trimaran_client.queues.front import read_together
from trimaran_client.queues.job_keys import Failure, QueueKeys, is_job_id
from trimaran_client.queues.stored_job import attempts_of


class FoundJob(NamedTuple):
    """A job that is not finished. `error` is that of its last failed attempt."""

    value: bytes
    is_running: bool
    is_dead: bool
    attempts: int
    error: str | None


async def read_job(client: BaseClient, keys: QueueKeys, job_id: bytes, also: bytes) -> tuple[FoundJob | None, bytes]:
    """Read a job that this release has added, and at the same revision the value of the key `also`, or b""."""
    folders = keys.claims, keys.attempts, keys.moved, keys.dead, keys.errors, keys.failing
    reads = [Get(also), Get(keys.first_place(job_id)), *(Get(folder + job_id) for folder in folders)]
    other, stored, claim, counter, note, letter, errors, failing = await read_together(client.backend, reads)
    other_value = other.kvs[0].value if other else b""
    if not (stored or letter) and (note or counter):  # an unknown ID must not cost a search
        place = await _moved_place(client.backend, keys, job_id, note)
        if place is not None:
            stored = await client.request(Get(place, revision=note.revision))
    if not (stored or letter):
        return None, other_value
    failure = next((Failure.decode(kv.value) for kv in (*errors, *failing)), Failure())
    is_dead = bool(letter) or any(map(keys.is_parked, claim))
    attempts = attempts_of(counter.kvs[0]) if counter else failure.attempts or 0
    value = (stored or letter).kvs[0].value
    return FoundJob(value, bool(claim) and not is_dead, is_dead, attempts, failure.error), other_value


async def cancel_job(client: BaseClient, keys: QueueKeys, job_id: bytes) -> bool:
    if not is_job_id(job_id):
        return False
    # Its consumer loses the job with the claim, and cannot acknowledge it late without the counter.
    others = [Delete(keys.claims + job_id), Delete(keys.attempts + job_id), *keys.deleting_notes(job_id)]
    while place := await _place(client.backend, keys, job_id):
        if await client.txn(compare=[Key(place).exists], success=[Delete(place), *others]):
            return True
    return False


async def _place(backend: Backend, keys: QueueKeys, job_id: bytes) -> bytes | None:
    """The key of the job, unless it is finished or a dead letter."""
    first_place = keys.first_place(job_id)
    reads = [Get(keys.claims + job_id), Get(first_place, count_only=True), Get(keys.moved + job_id)]
    claim, unmoved, note = await read_together(backend, reads)
    if any(map(keys.is_parked, claim)):
        return None
    if unmoved.count:
        return first_place
    return await _moved_place(backend, keys, job_id, note)


async def _moved_place(backend: Backend, keys: QueueKeys, job_id: bytes, note: RangePage) -> bytes | None:
    """The key of a job that is not where its ID says, at the revision of its `note`."""
    for kv in note:
        noted = await backend.range(Get(keys.all + kv.value, revision=note.revision, keys_only=True))
        if (place := _place_among(keys, job_id, noted)) is not None:
            return place
    ranges = [keys.retry_range]
    if keys.first_place(job_id).startswith(keys.jobs):  # the ID of a job that 0.9 has delayed does not show that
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
