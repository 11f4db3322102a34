"""Durations as callers pass them: seconds, or a timedelta. Public methods convert them, so all other code has seconds."""

from __future__ import annotations

from datetime import timedelta
from typing import TypeVar

T = TypeVar("T")


def seconds(duration: T | timedelta) -> T | float:
    """A timedelta in seconds; any other value unchanged."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def whole_seconds(ttl_s: T | timedelta) -> T | int:
    """Like `seconds`, for a TTL. Raises ValueError for a timedelta with a fraction of a second, which no lease can have."""
    if not isinstance(ttl_s, timedelta):
        return ttl_s
    if ttl_s.microseconds:
        raise ValueError(f"ttl_s must be a whole number of seconds, got {ttl_s!r}")
    return int(ttl_s.total_seconds())
