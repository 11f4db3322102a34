"""Points in time as people write them, and as the commands print them.

A time without a zone is local time, as for git and journalctl. Printed times are local too, with their offset, so
one that is retyped without the offset keeps its meaning.
"""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime, time
from typing import Final

_UNITS_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400, "w": 604800}
_PART: Final = re.compile(r"(\d+(?:\.\d+)?) ?([smhdw]) ?", re.ASCII)
_UNIX: Final = re.compile(r"@\d+(\.\d+)?", re.ASCII)
_TIME_OF_DAY: Final = re.compile(r"\d\d?:\d\d", re.ASCII)
#: What `date`, Go and PostgreSQL print after a time: " UTC", " +0100", " +0100 CET".
_ZONE: Final = re.compile(r" ?(?:(?:Z|UTC|GMT)|(?<= )([+-]\d\d(?::?\d\d)?)(?: [A-Z]+)?)$", re.ASCII)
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
    moment = datetime.fromtimestamp(math.floor(min(second, _SECOND_MAX)), UTC).astimezone()
    return moment.isoformat().replace("+00:00", "Z")


def _age_s(text: str) -> float | None:
    duration = text.removesuffix(" ago").removeprefix("-")
    if not duration or _PART.sub("", duration):
        return None
    return sum(float(number) * _UNITS_S[unit] for number, unit in _PART.findall(duration))


def _absolute(text: str, now: float) -> float:
    if text.isdigit():  # a revision, Unix seconds, a duration or a compact date
        raise ValueError(
            f"{text!r} is not a valid time; add a unit, as in {text}m, write @{text} for Unix seconds, or a date as 2026-03-14"
        )
    try:
        moment = _moment(_ZONE.sub(lambda zone: zone[1] or "Z", text.upper()), now)
        first, last = moment.timestamp(), moment.replace(fold=1).timestamp()
    except (ValueError, OverflowError):
        raise ValueError(
            f"{text!r} is not a valid time; use ISO 8601, such as {format_time(now)}, or an age, such as 10m, 1h30m or 2d"
        ) from None
    if first != last:
        raise ValueError(
            f"{text!r} is ambiguous, because the local clocks changed then; write {format_time(first)} or {format_time(last)}"
        )
    return first


def _moment(text: str, now: float) -> datetime:
    if not _TIME_OF_DAY.match(text):
        return datetime.fromisoformat(text)
    of_day = time.fromisoformat(text if text[2] == ":" else "0" + text)
    return datetime.combine(datetime.fromtimestamp(now, of_day.tzinfo).date(), of_day)
