"""The syntax of durations and whole numbers, for settings, the options of plugins, and ages.

Source: Go's time.ParseDuration, with days and weeks, and without a sign.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

_UNITS_S: Final = {
    "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0, "w": 604800.0,
}  # fmt: skip
_NUMBER: Final = r"\d+(?:\.\d+)?"
_PART: Final = re.compile(f"({_NUMBER}) ?({'|'.join(_UNITS_S)}) ?")


def parse_duration(text: str) -> float:
    """Seconds of a duration such as 100ms, 1h30m or 7d. Only 0 needs no unit. Raises ValueError."""
    if text == "0":
        return 0.0
    if re.fullmatch(_NUMBER, text):
        raise ValueError(f"{text!r} is not a valid duration; add a unit, as in {text}s, {text}h or {text}d")
    if not text or _PART.sub("", text):
        raise ValueError(f"{text!r} is not a valid duration; use a value such as 90s, 10m, 1h30m or 7d")
    return sum(float(number) * _UNITS_S[unit] for number, unit in _PART.findall(text))


def parse_integer(text: str) -> int:
    """A count, or a size in bytes, such as 8000 or 8e9. Raises ValueError."""
    advice = ""
    if re.fullmatch(r"[1-9]\d{0,2}([.,' ]\d{3})+", text.strip()):  # 10.000 must not become 10
        advice = " Write it without separators."
    elif re.fullmatch(f"(?i){_NUMBER} ?([kmgt]i?b?|b)", text):
        advice = " Write it without a unit: sizes are in bytes."
    else:
        with suppress(ValueError):
            return int(text)
        with suppress(ValueError):
            if float(text).is_integer():
                return int(float(text))
    raise ValueError(f"{text!r} is not a valid integer.{advice}")
