"""What the store keeps about a periodic job. Pure.

    {name}.periodic           a Record as JSON, with Unix times
    {name}.periodic/{lease}   the lock of the run in progress

Neither is under `{name}/`, where it would block a lock of the same name.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final, Literal, NamedTuple

SUFFIX: Final = b".periodic"
#: The next time of a schedule that has ended.
NEVER: Final = datetime(9999, 1, 1, tzinfo=UTC).timestamp()
RunState = Literal["running", "succeeded", "failed", "interrupted"]


@dataclass(frozen=True, slots=True)
class LastRun:
    """The latest run of a periodic job. It is "interrupted" if its lock has ended before a result was stored."""

    state: RunState
    label: str
    due_at: datetime
    started_at: datetime
    ended_at: datetime | None
    error: str | None


class StoredRun(NamedTuple):
    """`token` is the fencing token of its lock."""

    label: str
    token: int
    due_at: float
    started_at: float
    ended_at: float | None = None
    error: str | None = None


class Record(NamedTuple):
    #: All periods up to this time have had their run.
    since: float
    #: Each worker uses its own schedule. This is for display, and shows a starting worker that the schedule has changed.
    next_at: float
    last: StoredRun | None = None
    #: When a worker first found `since` to be far in its future, by its own clock.
    noticed_at: float | None = None

    def encode(self) -> bytes:
        return json.dumps(self._asdict() | {"last": self.last and self.last._asdict()}).encode()

    @staticmethod
    def decode(value: bytes) -> Record:
        """Raises ValueError."""
        try:
            found = json.loads(value)
            last = None if found["last"] is None else _stored_run(found["last"])
            return Record(_time(found["since"]), _time(found["next_at"]), last, _time_or_none(found["noticed_at"]))
        except (ValueError, LookupError, TypeError, OverflowError, OSError, RecursionError) as error:
            raise ValueError(f"its record is damaged ({error!r}): delete the key that ends in .periodic") from error

    def last_run(self, holder_token: int | None) -> LastRun | None:
        """`holder_token` is the create revision of the job's lock, if that is held."""
        if (run := self.last) is None:
            return None
        state: RunState = "running" if run.token == holder_token else "interrupted"
        if run.ended_at is not None:
            state = "failed" if run.error else "succeeded"
        ended_at = None if run.ended_at is None else utc(run.ended_at)
        return LastRun(state, run.label, utc(run.due_at), utc(run.started_at), ended_at, run.error)


def utc(unix_time: float) -> datetime:
    return datetime.fromtimestamp(unix_time, UTC)


def _stored_run(found: Any) -> StoredRun:
    times = _time(found["due_at"]), _time(found["started_at"]), _time_or_none(found["ended_at"])
    return StoredRun(str(found["label"]), int(found["token"]), *times, str(found["error"] or "") or None)


def _time(value: Any) -> float:
    utc(value)
    return float(value)


def _time_or_none(value: Any) -> float | None:
    return None if value is None else _time(value)
