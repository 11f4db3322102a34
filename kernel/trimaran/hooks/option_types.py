"""Validates the values of a plugin's options against the types of its dataclass.

Flags and environment variables are strings, so a string is converted if a number or a boolean is expected. A timedelta
for a float becomes seconds, and so does a duration if the name ends in `_s`.
The plugin itself validates types other than strings, numbers, booleans, lists and tables.

Neither library tried loads existing options unchanged (22 type and value pairs, each converted by all three). msgspec
0.23 (`convert(strict=False)`) rejects "yes", "off", ".5" and a string for a `Path`, and base64-decodes a string for
`bytes`; cattrs 26.2 reads "false" as True and 1.5 as 1. Both fail on `str | Path`, and add 7 to 12 ms of import time.
"""

from __future__ import annotations

import math
import os
import typing
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from types import NoneType, UnionType
from typing import Any, Final, Literal

from trimaran.api.quantities import parse_duration, parse_integer

_NAMES: Final[Mapping[object, str]] = {
    bool: "true or false",
    int: "a whole number",
    float: "a number",
    str: "text",
    Sequence: "a list",
    Mapping: "a table",
}
#: Endings of options that are known not to be in seconds.
_OTHER_UNITS: Final = ("_ns", "_us", "_ms", "_minutes", "_hours", "_days", "per_second", "per_s")
_SWITCHES: Final = {
    "true": True,
    "yes": True,
    "on": True,
    "1": True,
    "false": False,
    "no": False,
    "off": False,
    "0": False,
}


def checked(options_type: type, values: Mapping[str, Any]) -> dict[str, Any]:
    """The values, converted where necessary. Their names must be those of the dataclass.

    Raises ValueError, with the option, its value and what is allowed.
    """
    try:
        hints = typing.get_type_hints(options_type)
    except NameError:  # a type that is only imported for type checkers
        return dict(values)
    return {name: _fitting(name, hints[name], value) for name, value in values.items()}


def _fitting(name: str, hint: Any, value: Any) -> Any:
    allowed = _allowed(hint)
    kinds = [each for each in allowed if each in _NAMES]
    exact = [
        each for each in allowed if each not in _NAMES and isinstance(each, (str, int)) and not isinstance(each, type)
    ]
    if len(kinds) + len(exact) < len(allowed) or value in exact or any(_is(value, kind) for kind in kinds):
        return value
    if value is None and NoneType in typing.get_args(hint):
        return value
    if isinstance(value, os.PathLike) and str in kinds:
        return os.fspath(value)
    if isinstance(value, timedelta) and float in kinds and not name.endswith(_OTHER_UNITS):
        return value.total_seconds()
    if isinstance(value, str) and float in kinds and name.endswith("_s") and not name.endswith(_OTHER_UNITS):
        with suppress(ValueError):
            return parse_duration(value)
    if isinstance(value, (str, int, float)):
        for kind in kinds:
            converted = _converted(kind, str(value))
            if converted is not None:
                return converted
    words = " or ".join([_NAMES[kind] for kind in kinds] + [repr(each) for each in exact])
    # A wrong value for a text may be a password.
    raise ValueError(f"{name} must be {words}" if str in kinds else f"{name} is {value!r}; it must be {words}")


def _allowed(hint: Any) -> list[Any]:
    """The types and single values of a type, without None."""
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin in (typing.Union, UnionType):
        return [each for part in parts if part is not NoneType for each in _allowed(part)]
    if origin is Literal:
        return list(parts)
    return [{list: Sequence, tuple: Sequence, dict: Mapping}.get(origin or hint, origin or hint)]


def _is(value: Any, kind: Any) -> bool:
    if isinstance(value, bool):
        return kind is bool
    return isinstance(value, (int, float) if kind is float else kind)


def _converted(kind: Any, text: str) -> Any:
    """None if the string is not a valid value of this kind."""
    if kind is bool:
        return _SWITCHES.get(text.lower())
    with suppress(ValueError):
        if kind is int:
            return parse_integer(text)
        if kind is float and not math.isnan(float(text)):
            return float(text)
    return None
