"""Durations as callers pass them: seconds, or a timedelta. Public methods convert them, so all other code has seconds."""

from __future__ import annotations

import math
from datetime import timedelta
from typing import TypeVar

T = TypeVar("T")


def seconds(duration: T | timedelta) -> T | float:
    """A timedelta in seconds; any other value unchanged."""
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def whole_seconds(ttl_s: T | timedelta) -> T | int:
    """Like `seconds`, for a TTL. A fraction is rounded up, because no lease can have one. Raises ValueError for inf or nan."""
    number = seconds(ttl_s)
    if not isinstance(number, float):
        return number
    if not math.isfinite(number):
        raise ValueError(f"ttl_s must be a finite number of seconds, got {ttl_s!r}")
    return math.ceil(number)
