"""Where a work queue keeps its jobs, and when a failed job is due again. Pure.

    {name}/jobs/{id}                    a new job. Its ID begins with the producer's time, which orders the keys.
    {name}/retries/{due}/{delay}/{id}   a job that was delivered before. Both times are in milliseconds.
    {name}/delayed/{due}/{delay}/{id}   a new job with a delay. Kept apart, so that many of these cannot hide a retry.
    {name}/.dead/{id}                   a job that has used up its attempts.
    {name}/.errors/{id}                 why it did: a Failure.
    {name}/claims/{id}                  exists while a consumer has the job, on a lease that has no other key.
    {name}/attempts/{id}                put with each claim, so its version, less its value if any, counts the deliveries.
    {name}/.idle/{revision}-{lease}     an idle consumer (idle_line.py).

A dead letter that the server refuses to move is *parked*: it stays in its place, behind a lasting claim. The claim's
value is that place without `{name}/`, which depends on the client's namespace.
Invariant: until it is acknowledged, a job is in exactly one of the first four places.
"""

from __future__ import annotations

import json
import math
from dataclasses import dataclass
from typing import Final, NamedTuple

from trimaran_client.data.values import KeyValue
from trimaran_client.data.wall_clock import CLOCK_SKEW_S, DELAY_S_MAX

_FIRST_DELAY_S: Final = 1.0
#: A first delay that the program has chosen grows to this multiple, unless it also sets a limit.
_GROWTH_MAX: Final = 64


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
    """How a job became a dead letter. Stored as a JSON object."""

    attempts: int | None = None
    error: str | None = None

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    @classmethod
    def decode(cls, value: bytes) -> Failure:
        """A damaged record must not hide its dead letter."""
        try:
            found = json.loads(value)
            return cls(int(found["attempts"]), str(found["error"]))
        except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
            return cls()


class Waiting(NamedTuple):
    """A job in the queue. Tuples compare by the revision at which they got their place."""

    revision: int
    key: bytes
    id: bytes
    due_at: float = 0.0
    delay_s: float = 0.0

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
        self.all = name + b"/"
        self.jobs = name + b"/jobs/"
        self.retries = name + b"/retries/"
        self.delayed = name + b"/delayed/"
        self.places = (self.jobs, self.retries, self.delayed)
        self.dead = name + b"/.dead/"
        self.errors = name + b"/.errors/"
        self.idle = name + b"/.idle/"
        self.claims = name + b"/claims/"
        self.attempts = name + b"/attempts/"
        #: Only keys that continue with a digit, so not those of a queue called "{name}/retries".
        self.retry_range = (self.retries + b"0", self.retries + b":")
        self.delayed_range = (self.delayed + b"0", self.delayed + b":")

    def due_from(self, time: float) -> bytes:
        return self.retries + b"%016d" % max(int(1000 * time), 0)  # a minus sign is outside `retry_range`

    def retry(self, job_id: bytes, now: float, delay_s: float) -> bytes:
        return self.due_from(now + delay_s) + b"/%d/" % math.ceil(1000 * delay_s) + job_id

    def new(self, job_id: bytes, now: float, delay_s: float) -> bytes:
        if not -math.inf < delay_s <= DELAY_S_MAX:
            raise ValueError(f"delay_s must be a finite number of seconds, at most {DELAY_S_MAX}, got {delay_s}")
        if delay_s <= 0:
            return self.jobs + job_id
        return self.delayed + self.retry(job_id, now, delay_s).removeprefix(self.retries)

    def is_parked(self, claim: KeyValue) -> bool:
        return (self.all + claim.value).startswith(self.places)

    def waiting(self, kv: KeyValue) -> Waiting | None:
        """None for a key that the queue has not written."""
        if kv.key.startswith(self.jobs):
            return Waiting(kv.mod_revision, kv.key, kv.key.removeprefix(self.jobs))
        # A delayed job may look twice as far away as it should, so that a small error of a clock does not cancel a long delay.
        is_delayed = kv.key.startswith(self.delayed)
        tolerance = 2 if is_delayed else 1
        prefix = self.delayed if is_delayed else self.retries
        match kv.key.removeprefix(prefix).split(b"/", 2):
            case [due, delay, job_id] if due.isdigit() and delay.isdigit():
                return Waiting(kv.mod_revision, kv.key, job_id, int(due) / 1000, tolerance * int(delay) / 1000)
        return None
