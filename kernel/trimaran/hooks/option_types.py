"""Validates the values of a plugin's options against the types of its dataclass.

Flags and environment variables are strings, so a string is converted if a number or a boolean is expected, and split at
commas if a collection is. A timedelta for a float becomes seconds, and so does a duration if the name ends in `_s`.
The plugin itself validates types other than strings, numbers, booleans, lists and tables.

Neither library tried loads existing options unchanged (22 type and value pairs, each converted by all three). msgspec
0.23 (`convert(strict=False)`) rejects "yes", "off", ".5" and a string for a `Path`, and base64-decodes a string for
`bytes`; cattrs 26.2 reads "false" as True and 1.5 as 1. Both fail on `str | Path`, and add 7 to 12 ms of import time.
"""

from __future__ import annotations

import math
import os
import re
import typing
from collections import deque
from collections.abc import Collection, Container, Iterable, Mapping, MutableSequence, MutableSet, Sequence, Set
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import repeat
from pathlib import PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, NewType

from trimaran.api.quantities import parse_duration, parse_integer
from trimaran.hooks.option_fields import (
    FROM_ENV,
    FROM_FILE,
    OptionField,
    SecretUnavailableError,
    option_fields,
    parts_of,
    read_secret,
    reference_in,
)

_NAMES: Final[Mapping[object, str]] = {
    bool: "true or false",
    int: "a whole number",
    float: "a number",
    str: "text",
    Sequence: "a list",
    Mapping: "a table",
}
#: The class of the result for each declared collection. None: a list stays one.
_COLLECTIONS: Final[Mapping[object, type | None]] = {
    **{each: each for each in (list, tuple, set, frozenset, deque)},
    **dict.fromkeys((Sequence, Collection, Container, Iterable)),
    MutableSequence: list,
    MutableSet: set,
    Set: frozenset,
}
_WORDS: Final = (str, bytes, int, float, PurePath)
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
    fields = option_fields(options_type)
    return {name: converted(fields[name], value) for name, value in values.items()}


def converted(field: OptionField, value: Any) -> Any:
    """What the plugin gets for one option. Raises ValueError."""
    name, reference = field.field.name, reference_in(value) if field.takes_reference else None
    try:
        value = read_secret(*reference) if reference else value
    except SecretUnavailableError as error:
        raise SecretUnavailableError(f"{name}: {error}") from None
    return _fitting(_Subject(name, is_secret=bool(reference or field.is_secret)), field.hint, value)


class _Subject(NamedTuple):
    name: str
    is_secret: bool
    is_item: bool = False

    def error(self, value: Any, allowed: str) -> ValueError:
        name = f"an item of {self.name}" if self.is_item else self.name
        return ValueError(
            f"{name} must be {allowed}" if self.is_secret else f"{name} is {value!r}; it must be {allowed}"
        )


def _fitting(subject: _Subject, hint: Any, value: Any) -> Any:
    allowed = _allowed(hint)
    kinds = [kind for each in allowed if (kind := _kind(each))]
    exact = [each for each in allowed if isinstance(each, (str, int))]
    if value in exact or (value is None and (subject.is_item or NoneType in parts_of(hint))):
        return value
    if any(_is(value, kind) for kind in kinds if kind not in (Sequence, Mapping)):
        return value
    is_closed = len(kinds) + len(exact) == len(allowed)
    if is_closed and (scalar := _scalar(subject.name, kinds, value)) is not None:
        return scalar
    if collection := next((each for each in allowed if _takes(each, value)), None):
        return _collection(subject, collection, value) if is_closed or not isinstance(value, str) else value
    if not is_closed or (subject.is_item and not {bool, int, float}.intersection(kinds)):
        return value
    words = " or ".join([_NAMES[kind] for kind in kinds] + [repr(each) for each in exact])
    if str in kinds and isinstance(value, Mapping) and not reference_in(value):
        words += f", or have the single key {FROM_FILE} or {FROM_ENV}"
    # Hide the rejected value of a string option, because it may be a password.
    raise subject._replace(is_secret=subject.is_secret or str in kinds).error(value, words)


def _scalar(name: str, kinds: Sequence[Any], value: Any) -> Any:
    """Convert the value to one of the kinds; None if that is impossible."""
    if isinstance(value, os.PathLike) and str in kinds:
        return os.fspath(value)
    if isinstance(value, timedelta) and float in kinds and not name.endswith(_OTHER_UNITS):
        return value.total_seconds()
    if isinstance(value, str) and float in kinds and name.endswith("_s") and not name.endswith(_OTHER_UNITS):
        with suppress(ValueError):
            return parse_duration(value)
    results = (_from_text(kind, str(value)) for kind in kinds if isinstance(value, (str, int, float)))
    return next((each for each in results if each is not None), None)


def _takes(hint: Any, value: Any) -> bool:
    if _kind(hint) is Sequence:
        return isinstance(value, (Sequence, Set)) or _origin(hint) not in (list, tuple, Sequence)
    return _kind(hint) is Mapping and isinstance(value, Mapping)


def _collection(subject: _Subject, hint: Any, value: Any) -> Any:
    parts, fit = typing.get_args(hint), partial(_fitting, subject._replace(is_item=True))
    if _kind(hint) is Mapping:
        keys, values = parts if len(parts) == 2 else (Any, Any)
        table = {fit(keys, key): fit(values, each) for key, each in value.items()}
        return value if table == value else table
    hints = [each for each in parts if each is not ...] or [Any]
    if isinstance(value, str) and any(_is_written_as_text(each) for part in hints for each in _allowed(part)):
        text, value = value, _split(subject, value)
        if len(hints) not in (1, len(value)):
            raise subject.error(text, f"a list of {len(hints)} items")
    if not isinstance(value, (list, tuple, Set)):
        return value
    items = list(map(fit, hints if len(hints) == len(value) else repeat(hints[0] if len(hints) == 1 else Any), value))
    return (_COLLECTIONS[_origin(hint)] or (list if isinstance(value, list) else tuple))(items)


def _is_written_as_text(hint: Any) -> bool:
    """Whether a value of this type can be written as text. A list of tables, for example, cannot."""
    hint = getattr(hint, "__supertype__", hint)
    return hint is Any or isinstance(hint, (str, int)) or (isinstance(hint, type) and issubclass(hint, _WORDS))


def _split(subject: _Subject, text: str) -> list[str]:
    items = [each.strip() for each in text.split(",") if each.strip()]
    if text and not items:  # as from "$A,$B"; an empty list may mean no restriction
        raise subject.error(text, "a list with at least one item, or empty")
    if len(items) > 1 and re.fullmatch(r"\[[^\[\]]*\]", text.strip()):  # a shell has removed the quotes in it
        raise subject.error(text, "a list: write its items with commas, and without brackets")
    return items


def _allowed(hint: Any) -> list[Any]:
    """The types and single values of a type, without None."""
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin in (typing.Union, UnionType):
        return [each for part in parts if part is not NoneType for each in _allowed(part)]
    if origin in (Annotated, Final):
        return _allowed(parts[0])
    if isinstance(hint, NewType) and _kind(hint.__supertype__) in (Sequence, Mapping):
        return _allowed(hint.__supertype__)
    if type(hint).__name__ == "TypeAliasType":  # from a `type` statement
        with suppress(NameError):
            return _allowed(hint.__value__)
    return list(parts) if origin is Literal else [hint]


def _origin(hint: Any) -> Any:
    return typing.get_origin(hint) or hint


def _kind(hint: Any) -> Any:
    """The type's key in _NAMES, or None."""
    origin = _origin(hint)
    if not isinstance(origin, type):
        return None
    return Sequence if origin in _COLLECTIONS else Mapping if origin is dict else origin if origin in _NAMES else None


def _is(value: Any, kind: Any) -> bool:
    if isinstance(value, bool):
        return kind is bool
    return isinstance(value, (int, float) if kind is float else kind)


def _from_text(kind: Any, text: str) -> Any:
    """Parse the text as a value of this kind; None if it is invalid."""
    if kind is bool:
        return _SWITCHES.get(text.lower())
    with suppress(ValueError):
        if kind is int:
            return parse_integer(text)
        if kind is float and not math.isnan(float(text)):
            return float(text)
    return None
