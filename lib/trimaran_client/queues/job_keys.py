"""Where a work queue keeps its jobs, and when a failed job is due again. Pure.

    {name}/jobs/{id}                    a new job. Its ID begins with the producer's time, which orders the keys.
    {name}/retries/{due}/{delay}/{id}   a job that was delivered before. Both times are in milliseconds.
    {name}/delayed/{due}/{delay}/{id}   a new job with a delay. Kept apart, so that many of these cannot hide a retry.
    {name}/.dead/{id}                   a job that has used up its attempts.
    {name}/.errors/{id}                 why it did: a Failure.
    {name}/claims/{id}                  exists while a consumer has the job, on a lease that has no other user.
    {name}/.done-{lease}                a receipt, from an acknowledgement that also deletes the claim. It is on that lease.
    {name}/attempts/{id}                put with each claim, so its version, less its value if any, counts the deliveries.
    {name}/.moved/{id}                  a note on a job under `retries/`: its key, for finding.py.
    {name}/.failing/{id}                another: its last Failure.
    {name}/.once/{hash of a key}        the ID of the job that `enqueue_once` has added for that key.
    {name}/.fences/{two digits of IDs}  written after an enqueue without a response (enqueuing.py).
    {name}/.idle/{revision}-{lease}     an idle consumer (idle_line.py).

A dead letter that the server refuses to move is *parked*: it stays in its place, behind a lasting claim, whose value is that
place. Values have keys without `{name}/`, which depends on the client's namespace.

Invariant: until it is acknowledged, a job is in exactly one of the first four places. Notes are only hints, because the
server may refuse them, and a consumer of release 0.9 neither writes nor deletes them.
"""

from __future__ import annotations

import hashlib
import json
import math
import re
from dataclasses import dataclass
from typing import Final, NamedTuple

from trimaran_client.data.key_forms import JOB_ID
from trimaran_client.data.requests import Delete, Op, Put
from trimaran_client.data.values import KeyValue
from trimaran_client.data.wall_clock import CLOCK_SKEW_S, DELAY_S_MAX

#: What an acknowledgement writes to the claim, or to the receipt. A consumer that has missed the response finds out from this.
DONE: Final = b"done"
_JOB_ID: Final = re.compile(JOB_ID)
_TIMED: Final = re.compile(rb"(\d{16})/(\d+)/(" + JOB_ID + rb")")
_FIRST_DELAY_S: Final = 1.0
#: The lease of a job that is abandoned again and again grows to this.
_TTL_S_MAX: Final = 3600
#: A first delay that the program has chosen grows to this multiple, unless it also sets a limit.
_GROWTH_MAX: Final = 64


def check_delay(delay_s: float) -> None:
    if not hasattr(delay_s, "__float__"):
        raise TypeError(f"delay_s must be seconds or a timedelta, got {delay_s!r}")
    if not -math.inf < delay_s <= DELAY_S_MAX:
        raise ValueError(f"delay_s must be a finite number of seconds, at most {DELAY_S_MAX}, got {delay_s}")


def new_job_id(time_ns: int, random: int, delay_s: float) -> bytes:
    check_delay(delay_s)
    job_id = b"%020d-%08x" % (time_ns % 10**19, random)  # a clock outside 1970 to 2286 must not hide the job
    if delay_s > 0:
        job_id += b"-%d" % math.ceil(1000 * delay_s)
    return job_id


def is_job_id(text: bytes) -> bool:
    return _JOB_ID.fullmatch(text) is not None


def lengthened_ttl_s(ttl_s: int, abandonments: int) -> int:
    """A job that holds the GIL keeps its lease from being renewed, so each abandonment doubles the next one."""
    return max(ttl_s, min(ttl_s << min(abandonments, 32), _TTL_S_MAX))


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    delay_s: float
    delay_max_s: float
    attempts_max: float

    @classmethod
    def of(cls, ttl_s: int, delay_s: float | None, delay_max_s: float | None, attempts_max: int | None) -> RetryPolicy:
        for name, value in (("retry_delay_s", delay_s), ("retry_delay_max_s", delay_max_s)):
            if value is not None and not 0 <= value < math.inf:
                raise ValueError(f"{name} must be a finite number of seconds, 0 or more, got {value}")
        if attempts_max is not None and attempts_max < 1:
            raise ValueError(f"attempts_max must be at least 1, or None for no limit, got {attempts_max}")
        if delay_max_s is None:
            delay_max_s = ttl_s if delay_s is None else _GROWTH_MAX * delay_s
        if delay_s is None:
            delay_s = _FIRST_DELAY_S
        return cls(delay_s, delay_max_s, attempts_max or math.inf)

    def delay_after_s(self, attempt: int) -> float:
        return min(math.ldexp(self.delay_s, min(attempt - 1, 64)), self.delay_max_s)


class Failure(NamedTuple):
    """How a job's last attempt ended, and how many of its deliveries ended with their lease. Stored as a JSON object."""

    attempts: int | None = None
    error: str | None = None
    abandonments: int = 0

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, value: bytes) -> Failure:
        """A damaged record must not hide its dead letter."""
        try:
            found = json.loads(value)
            return cls(int(found["attempts"]), str(found["error"]), max(0, int(found.get("abandonments", 0))))
        except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
            return cls()


class Waiting(NamedTuple):
    """A job in the queue. Tuples compare by the revision at which they got their place."""

    revision: int
    key: bytes
    id: bytes
    due_at: float = 0.0
    delay_s: float = 0.0

    @property
    def ready_at(self) -> float:
        return self.due_at or int(self.id[:20]) / 1e9

    def wait_s(self, now: float, delay_max_s: float) -> float:
        """0 if it is due. So is a job whose time is too far ahead to be right: a wrong clock must not hide it."""
        left_s = self.due_at - now
        plausible_s = max(self.delay_s, delay_max_s) + CLOCK_SKEW_S
        if self.delay_s and 0 < left_s <= plausible_s:
            return left_s
        return 0.0


class QueueKeys:
    """The prefixes of one queue."""

    def __init__(self, name: bytes) -> None:
        #: For messages.
        self.name = name.decode(errors="backslashreplace")
        self.all = name + b"/"
        self.jobs = name + b"/jobs/"
        self.retries = name + b"/retries/"
        self.delayed = name + b"/delayed/"
        self.places = (self.jobs, self.retries, self.delayed)
        self.dead = name + b"/.dead/"
        self.errors = name + b"/.errors/"
        self.moved = name + b"/.moved/"
        self.failing = name + b"/.failing/"
        self.idle = name + b"/.idle/"
        self.claims = name + b"/claims/"
        self.attempts = name + b"/attempts/"
        self.new_range = _own_range(self.jobs)
        self.retry_range = _own_range(self.retries)
        self.delayed_range = _own_range(self.delayed)
        self.claim_range = _own_range(self.claims)

    def first_place(self, job_id: bytes) -> bytes:
        """The key of a job that has not been moved."""
        time_ns, _, *delay = job_id.split(b"-")
        if not delay:
            return self.jobs + job_id
        delay_ms = int(delay[0])
        return self.delayed + b"%016d/%d/" % (int(time_ns) // 1_000_000 + delay_ms, delay_ms) + job_id

    def retry(self, job_id: bytes, now: float, delay_s: float) -> bytes:
        return self.retries + b"%016d/%d/" % (_milliseconds(now + delay_s), math.ceil(1000 * delay_s)) + job_id

    def split(self, timed: bytes, time: float) -> tuple[tuple[bytes, bytes], tuple[bytes, bytes]]:
        """The ranges of the jobs under `retries` or `delayed` that are due by that time, and of those that are not."""
        first, end = _own_range(timed)
        edge = timed + b"%016d" % (_milliseconds(time) + 1)
        return (first, edge), (edge, end)

    def fence(self, job_id: bytes) -> bytes:
        """One of 256, so that a producer rarely makes another repeat its write."""
        random_digits = job_id.split(b"-")[1]
        return self.all + b".fences/" + random_digits[:2]

    def receipt(self, lease_id: int) -> bytes:
        return self.all + b".done-%x" % lease_id

    def once(self, key: bytes) -> bytes:
        """A hash, because the program's key may be long, or may look like that of a lock."""
        return self.all + b".once/" + hashlib.sha256(key).hexdigest().encode()

    def noting_place(self, job_id: bytes, place: bytes, lease: int) -> Op:
        return Put(self.moved + job_id, place.removeprefix(self.all), lease)

    def deleting_notes(self, job_id: bytes) -> list[Op]:
        return [Delete(self.moved + job_id), Delete(self.failing + job_id)]

    def is_parked(self, claim: KeyValue) -> bool:
        return (self.all + claim.value).startswith(self.places)

    def waiting(self, kv: KeyValue) -> Waiting | None:
        """None for a key that the queue has not written, such as a record of the program, or another queue's job."""
        key = kv.key
        if key.startswith(self.jobs):
            job_id = key.removeprefix(self.jobs)
            return Waiting(kv.mod_revision, key, job_id) if _JOB_ID.fullmatch(job_id) else None
        prefix, tolerance = self.retries, 1
        if key.startswith(self.delayed):
            # It may look twice as far away as it should, so that a small error of a clock does not cancel a long delay.
            prefix, tolerance = self.delayed, 2
        timed = _TIMED.fullmatch(key.removeprefix(prefix))
        if timed is None:
            return None
        due_ms, delay_ms, job_id = timed.groups()
        return Waiting(kv.mod_revision, key, job_id, int(due_ms) / 1000, tolerance * int(delay_ms) / 1000)


def _own_range(prefix: bytes) -> tuple[bytes, bytes]:
    """IDs and times begin with a zero, so most keys that are not the queue's need not even be read."""
    return prefix + b"0", prefix + b"1"


def _milliseconds(time: float) -> int:
    return max(int(1000 * time), 0)  # a minus sign is outside the queue's ranges
