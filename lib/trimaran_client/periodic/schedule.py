"""When a periodic job is due. Pure.

A record from the far future means that one of two clocks is wrong, and a worker cannot tell which. Waiting for that time
could stop the job for years, and running immediately would make two workers trigger each other. So it notes the time in the
record, and runs only if no other worker has done so for a whole period.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final

from trimaran_client.data.durations import seconds
from trimaran_client.data.wall_clock import CLOCK_SKEW_S, DELAY_S_MAX
from trimaran_client.periodic.record import NEVER, Record, StoredRun, utc

#: Takes a time in UTC, and returns the first scheduled time after it, with a time zone or as a Unix time; or None.
NextTime = Callable[[datetime], datetime | float | None]
RESOLUTION_S: Final = 0.001
#: Enough calls of a function with jitter to show about its whole range.
_DRAWS: Final = 16


class Schedule:
    """Methods raise the function's error, or ValueError for a result that cannot be used."""

    def __init__(self, every: float | timedelta | NextTime) -> None:
        self._every = seconds(every)
        if not callable(self._every):
            if not isinstance(self._every, int | float):
                raise TypeError(f"every must be seconds, a timedelta or a function for the next time, got {every!r}")
            if not RESOLUTION_S <= self._every <= DELAY_S_MAX:
                raise ValueError(f"every must be between {RESOLUTION_S} and {DELAY_S_MAX} s, got {every}")
        self._after = lru_cache(8)(self._next_time)  # a function with jitter must not get a new draw at each check

    def _next_time(self, since: float) -> float:
        if not callable(self._every):
            return since + self._every
        if since >= NEVER or (given := self._every(utc(since))) is None:
            return NEVER
        found = given.timestamp() if isinstance(given, datetime) and given.tzinfo else given
        if not (isinstance(found, int | float) and found > since):
            raise ValueError(f"the schedule must return a time after {utc(since)} with a time zone, got {given!r}")
        return utc(found).timestamp()

    def first(self, now: float) -> Record:
        """With an interval, a new job is due immediately."""
        since = now if callable(self._every) else now - self._every
        return Record(since, self._after(since))

    def adopted(self, record: Record, now: float) -> Record:
        """The record as a starting worker stores it, whose schedule function may differ from the one that wrote it.

        A time that has passed only by the new function is from before the deployment, so the job counts from now. But if
        that time is nearer to the stored `next_at` than the following one, it stands for that run, and is made up.
        Deployed at noon, a move from 08:00 to 09:00 waits for tomorrow, and one from 15:00 to 09:00 runs now.
        """
        if not callable(self._every) or now >= record.next_at:
            return record
        if (missed := self._after(record.since)) == record.next_at or self._could_draw(record):
            return record
        if now < missed:  # a later start must not take an outage at that time for a deployment
            return record._replace(next_at=missed)
        following = self._after(now)
        if record.last is not None and record.next_at - missed < abs(following - record.next_at):
            return record
        return Record(now, following, record.last)

    def _could_draw(self, record: Record) -> bool:
        """Whether the function has jitter that explains the record's `next_at`. Then the schedule is unchanged."""
        draws = [self._next_time(record.since) for _ in range(_DRAWS)]
        spread = max(draws) - min(draws)
        return min(draws) - spread <= record.next_at <= max(draws) + spread

    def noted(self, record: Record, now: float) -> Record:
        """The record as it should be stored."""
        is_noted = record.noticed_at is not None and record.noticed_at <= now + CLOCK_SKEW_S
        return record._replace(noticed_at=now) if self._is_far_ahead(record, now) and not is_noted else record

    def due_at(self, record: Record, now: float) -> float:
        if record.noticed_at is not None and self._is_far_ahead(record, now):
            return record.noticed_at + self._patience_s(record, now)
        return self._after(record.since)

    def started(self, record: Record, now: float, label: str, token: int) -> Record:
        """For a job that is due. One run covers all periods that have begun."""
        due_at = self._after(record.since)
        if due_at > now:  # the record is far ahead
            since = due_at = now
        elif callable(self._every):
            since = max(now, due_at + RESOLUTION_S)
        else:
            since = due_at = due_at + (now - due_at) // self._every * self._every
        return Record(since, self._after(since), StoredRun(label, token, due_at, now))

    def _is_far_ahead(self, record: Record, now: float) -> bool:
        return record.since > now + CLOCK_SKEW_S and record.since > now + self._patience_s(record, now)

    def _patience_s(self, record: Record, now: float) -> float:
        """A whole period, even if the last run was late. If the schedule ends there, one of this worker's own time."""
        noticed = record.noticed_at
        own = noticed if noticed is not None and noticed <= now + CLOCK_SKEW_S else now
        for since in (record.since, own):
            following = self._after(since)
            if (second := self._after(following + RESOLUTION_S)) < NEVER:
                return max(following - since, second - following) + CLOCK_SKEW_S
        return following - since + CLOCK_SKEW_S
