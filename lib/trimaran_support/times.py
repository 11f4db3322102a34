"""Points in time as people write them, and as the commands print them.

A time without a zone is local time, as for git and journalctl. Printed times are local too, with their offset, so
one that is retyped without the offset keeps its meaning.
"""

from __future__ import annotations

import math
import re
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from typing import Final

from trimaran.api.quantities import parse_duration

_UNIX: Final = re.compile(r"@\d+(\.\d+)?", re.ASCII)
_TIME_OF_DAY: Final = re.compile(r"\d\d?:\d\d", re.ASCII)
#: What `date`, Go and PostgreSQL print after a time: " UTC", " +0100", " +0100 CET".
_ZONE: Final = re.compile(r" ?(?:(?:Z|UTC|GMT)|(?<= )([+-]\d\d(?::?\d\d)?)(?: [A-Z]+)?)$", re.ASCII)
_DATE: Final = r"\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?)"
_OFFSET: Final = r"(?:Z|[+-]\d\d(?::?[0-5]\d){0,2})"
#: Only seconds have a fraction, and 10-15 is not an hour with an offset.
_CLOCK: Final = rf"(?!\d\d-\d\d$)\d\d?(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)? ?{_OFFSET}?"
#: `fromisoformat` alone reads 10.26 as 10:00:00.26, and the offset after a date as its time of day.
_ISO: Final = re.compile(rf"{_DATE}(?:[^\d+-]{_CLOCK})?|(?=\d\d?:){_CLOCK}", re.ASCII)
_MISTAKES: Final = {
    rf"{_DATE}{_OFFSET}$": "a zone needs a time of day before it, as in 2026-03-14 00:00 +0900",
    rf"({_DATE}[T ])?\d\d?(:\d\d)?([.,H-]\d\d?)+($|[Z+])": "write a time with colons, as in 10:26, and a date as 2026-03-14",
}
#: 9999-01-01, which a datetime can hold in every zone.
_SECOND_MAX: Final = 253370764800


def parse_time(text: str, now: float) -> float:
    """Unix seconds of `2026-03-14T09:26:53Z`, `2026-03-14 10:26`, `10:26` (today), `@1773480413`, or `1h30m` (ago).

    The result may be in the future. Raises ValueError, also for a local time that daylight saving skips or repeats.
    """
    cleaned = " ".join(text.split())
    age_s = _age_s(cleaned)
    if age_s is not None:
        second = now - age_s
    elif _UNIX.fullmatch(cleaned):
        second = float(cleaned[1:])
    else:
        second = _absolute(cleaned, now)
    if not 0 <= second <= _SECOND_MAX:
        raise ValueError(f"{text!r} is out of range: a time must be between the years 1970 and 9998")
    return second


def format_time(second: float) -> str:
    """ISO 8601 in the local zone, rounded down to the second: `2026-03-14T10:26:53+01:00`, or with `Z` for UTC."""
    moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=math.floor(min(second, _SECOND_MAX)))
    with suppress(OSError):  # Windows knows local times only from 1970 to 3000
        moment = moment.astimezone()
    return moment.isoformat().replace("+00:00", "Z")


def _age_s(text: str) -> float | None:
    duration = text.removesuffix(" ago").removeprefix("-")
    try:
        return None if duration == "0" else parse_duration(duration)
    except ValueError:
        return None


def _absolute(text: str, now: float) -> float:
    if text.isdigit():  # a revision, Unix seconds, a duration or a compact date
        raise ValueError(
            f"{text!r} is not a valid time; add a unit, as in {text}m, write @{text} for Unix seconds, or a date as 2026-03-14"
        )
    iso = _ZONE.sub(lambda zone: zone[1] or "Z", text.upper())
    try:
        moment = _moment(iso, now)
        first, last = moment.timestamp(), moment.replace(fold=1).timestamp()
    except (ValueError, OverflowError, OSError):
        general = f"use ISO 8601, such as {format_time(now)}, or an age, such as 10m, 1h30m or 2d"
        advice = next((advice for form, advice in _MISTAKES.items() if re.match(form, iso)), general)
        raise ValueError(f"{text!r} is not a valid time; {advice}") from None
    if first != last:
        raise ValueError(
            f"{text!r} is ambiguous, because the local clocks changed then; write {format_time(first)} or {format_time(last)}"
        )
    return first


def _moment(text: str, now: float) -> datetime:
    if not _ISO.fullmatch(text):
        raise ValueError(text)
    if not _TIME_OF_DAY.match(text):
        return datetime.fromisoformat(text)
    of_day = time.fromisoformat(text if text[2] == ":" else "0" + text)
    return datetime.combine(datetime.fromtimestamp(now, of_day.tzinfo).date(), of_day)
