"""Compares a value with what a codec reads back.

`==` alone would reject values that are stored faithfully: NaN, instances of classes without `__eq__`, models with private
attributes, and times in the hour that repeats when daylight saving time ends.
"""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from datetime import datetime
from typing import Any


def check_round_trip(written: object, read: object, *, tuples_as_lists: bool = False) -> None:
    """Raises ValueError, which names the place but not the values, because they may be secret."""
    path = _difference(written, read, tuples_as_lists)
    if path is not None:
        raise ValueError(
            f"this {type(written).__name__} would be read back as a different value at ${path}: check for a type or "
            "dictionary key that JSON does not preserve, a subclass, an excluded field, a secret without a serializer, "
            "or a validator that changes valid values"
        )


def _difference(written: Any, read: Any, tuples_as_lists: bool) -> str | None:
    """The path of the first difference."""
    if tuples_as_lists and isinstance(written, tuple):
        written = list(written)
    step = "[{!r}]"
    if type(written) is type(read) and (state := _state(written)) is not None:
        written, read, step = state, _state(read), ".{}"
    elif any(isinstance(written, kind) and isinstance(read, kind) for kind in (list, tuple)):
        written, read = dict(enumerate(written)), dict(enumerate(read))
    elif not (isinstance(written, dict) and isinstance(read, dict)):
        return None if _equal(written, read) else ""
    if written.keys() != read.keys():
        return ""
    for key, item in written.items():
        if type(item) in (str, int, float, bool) and item == read[key]:
            continue
        if (path := _difference(item, read[key], tuples_as_lists)) is not None:
            return step.format(key) + path
    return None


def _state(value: Any) -> dict[str, Any] | None:
    """The attributes that make up an object's value; None if it is compared in another way."""
    kind: Any = type(value)
    if is_dataclass(kind):
        return {field.name: getattr(value, field.name, None) for field in fields(kind) if field.compare}
    if hasattr(kind, "__pydantic_validator__"):
        return (value.model_extra or {}) | {name: vars(value).get(name) for name in kind.model_fields}
    if hasattr(kind, "tolist"):  # `==` of NumPy arrays returns an array
        return {"tolist()": value.tolist()}
    return None


def _equal(written: Any, read: Any) -> bool:
    if written == read:
        return True
    kind: Any = type(written)
    if type(written) is not type(read):
        return False
    if isinstance(written, datetime):
        return bool(written.utcoffset() == read.utcoffset() and not written - read)
    if kind.__eq__ is object.__eq__ and (state := written.__getstate__()) is not None:
        return _difference(state, read.__getstate__(), False) is None
    return bool(written != written and read != read)  # NaN
