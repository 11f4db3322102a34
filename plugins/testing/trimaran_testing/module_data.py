"""Copies a module's data to the same module in another process, in place, because other modules may share its objects.

What belongs to one process keeps the value that the import gave it, so that a library starts its threads again:
threads, locks, queues, connections, and the numbers and flags that stand for them.
"""

from __future__ import annotations

import dis
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from types import MemberDescriptorType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from trimaran_testing.configured import code_of, is_third_party
from trimaran_testing.pickling import dumps_plain, loads

#: Deeper values are replaced as a whole.
_DEPTH_MAX = 3
_FLAG = re.compile(r"(^|_)(started|running|alive|ready|inited|initiali[sz]ed|fd)$", re.IGNORECASE)
_STARTS_THREAD = re.compile(r"Thread|Timer|(^|_)(start|spawn)(_|$)")
#: Where 64-bit Linux puts the heap and shared libraries.
_ADDRESSES = range((1 << 46) + 1, 1 << 48)
_MISSING = object()


class Copied(NamedTuple):
    """`data` is None if the value cannot be copied as a whole. `parts` are its attributes, or a dictionary's items."""

    kind: str
    data: bytes | None
    parts: dict[str, Copied] | None


_IGNORED = Copied("", None, None)


def copy_module(module: ModuleType) -> dict[str, Copied]:
    return _copy_parts(module, module, _DEPTH_MAX)


def _copy_parts(owner: object, module: ModuleType, depth: int) -> dict[str, Copied]:
    return {name: _copy(name, value, module, depth - 1) for name, value in _parts(owner).items()}


def _copy(name: str, value: object, module: ModuleType, depth: int) -> Copied:
    is_submodule = type(value) is ModuleType and value.__name__ == f"{module.__name__}.{name}"
    if is_submodule or (type(value) is int and (value == os.getpid() or value in _ADDRESSES)):
        return _IGNORED
    if type(value) in (bool, int) and value and (_FLAG.search(name) or name in _set_with_threads(module)):
        return Copied(_kind(value), None, None)
    parts = _copy_parts(value, module, depth) if depth and _has_parts(value, module) else None
    is_whole = issubclass(type(value), type) or all(each.data for each in (parts or {}).values())
    return Copied(_kind(value), dumps_plain(value) if is_whole else None, parts)


@cache
def _set_with_threads(module: ModuleType) -> set[str]:
    """The variables and attributes that are assigned by a function that seems to start a thread."""
    return {
        instruction.argval
        for code in code_of(module)
        if code.co_name not in ("<module>", "__init__") and any(map(_STARTS_THREAD.search, code.co_names))
        for instruction in dis.get_instructions(code)
        if instruction.opname in ("STORE_GLOBAL", "STORE_ATTR")
    }


def _kind(value: Any) -> str:
    """Enough to notice that a value that cannot be copied has changed since the import."""
    kind = type(value)
    return f"{kind.__qualname__} {bool(value)}" if kind in (bool, int, list, set) else kind.__qualname__


def _has_parts(value: Any, module: ModuleType) -> bool:
    kind: Any = type(value)
    if kind is dict:
        return all(type(key) is str for key in list(value))
    if issubclass(kind, type):
        return bool(value.__module__ == module.__name__)
    is_record = kind.__new__ is object.__new__ and is_third_party(str(kind.__module__))
    return is_record or kind is SimpleNamespace


def _parts(owner: Any) -> dict[str, Any]:
    if type(owner) is dict:
        return dict(owner)
    found = {}
    with suppress(Exception):  # a proxy may raise anything
        found.update(vars(owner))
    for name, slot in [each for kind in type(owner).__mro__[:-1] for each in vars(kind).items()]:
        if type(slot) is MemberDescriptorType:
            with suppress(AttributeError):
                found[name] = slot.__get__(owner)
    return {name: value for name, value in found.items() if not name.startswith(("__", "@", "_abc_", "_pytest"))}


def restore_parts(owner: object, parts: dict[str, Copied], path: str) -> Iterator[str]:
    """Yields the paths of the values that differ, but could not be copied."""
    imported = _parts(owner)
    if type(owner) is dict:
        for name in imported.keys() - parts.keys():
            del owner[name]
    for name, copied in parts.items():
        try:
            yield from _restore(owner, name, imported.get(name, _MISSING), copied, f"{path}.{name}")
        except Exception as error:
            yield f"{path}.{name} ({error!r})"


def _restore(owner: object, name: str, imported: object, copied: Copied, path: str) -> Iterator[str]:
    is_same_kind = _kind(imported) == copied.kind
    is_other_class = issubclass(type(imported), type) and dumps_plain(imported) != copied.data
    if copied.parts is not None and is_same_kind and not is_other_class:
        yield from restore_parts(imported, copied.parts, path)
    elif copied.data is None:
        if not is_same_kind and copied != _IGNORED:
            yield path
    elif dumps_plain(imported) != copied.data:
        _replace(owner, name, imported, loads(copied.data))


def _replace(owner: Any, name: str, imported: Any, value: Any) -> None:
    if type(imported) is type(value) and isinstance(value, dict | set):
        imported.clear()
        imported.update(value)
    elif type(imported) is type(value) is list:
        imported[:] = value
    elif type(owner) is dict:
        owner[name] = value
    elif isinstance(owner, type):
        setattr(owner, name, value)
    else:
        object.__setattr__(owner, name, value)  # it may be frozen
