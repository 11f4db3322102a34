"""The errors for points in the history that cannot be read."""

from __future__ import annotations

from datetime import datetime

from trimaran.api.errors import ApiError, Compacted, StatusCode
from trimaran_support.times import format_time


class TimesUnavailable(ApiError):
    """The server has no times for those revisions, or a wrong clock makes the time ambiguous. Use a revision instead."""

    code = StatusCode.FAILED_PRECONDITION
    text = "the server does not record the times of revisions: that needs a trimaran server"
    retry_safe = True


class HistoryCompacted(Compacted):
    """The time or revision is older than the retained history.

    `oldest_revision` and `oldest_time` are the first that can still be read; the time is None if it is unknown.
    """

    def __init__(self, oldest_revision: int, oldest_time: datetime | None = None) -> None:
        self.oldest_revision = oldest_revision
        self.oldest_time = oldest_time
        oldest = f"revision is {oldest_revision}"
        if oldest_time is not None:
            oldest = f"time is {format_time(oldest_time.timestamp())}, and the oldest {oldest}"
        super().__init__(f"that part of the history has been compacted: the oldest available {oldest}")

    def __reduce__(self) -> tuple[object, ...]:
        return HistoryCompacted, (self.oldest_revision, self.oldest_time)
