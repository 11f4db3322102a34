"""Codecs for values: text, JSON, built-in types, pydantic models and dataclasses.

Invariant: each of them raises an error instead of encoding a value that it would decode as a different one.
"""

from __future__ import annotations

import json
from codecs import BOM_UTF8
from collections.abc import Callable
from dataclasses import is_dataclass
from functools import cache, partial
from typing import Any, Generic, Protocol, TypeVar, get_args, get_origin

from trimaran_client.codecs.aliases import Aliases
from trimaran_client.codecs.round_trip import check_round_trip
from trimaran_client.data.values import KeyValue

V = TypeVar("V")


class Codec(Protocol[V]):
    def encode(self, value: V, /) -> bytes: ...
    def decode(self, data: bytes, /) -> V: ...


class Text:
    """UTF-8."""

    def encode(self, value: str) -> bytes:
        return value.encode()

    def decode(self, data: bytes) -> str:
        return data.decode()


class _Bytes:
    def encode(self, value: bytes) -> bytes:
        if not isinstance(value, bytes):
            raise TypeError(f"expected bytes, got {type(value).__name__}")
        return value

    def decode(self, data: bytes) -> bytes:
        return data


class _Integer:
    """A decimal number of any size. Reads all that `increment` does (../keys/counting.py), such as "007", which is not JSON."""

    def encode(self, value: int) -> bytes:
        if not isinstance(value, int) or isinstance(value, bool):
            raise TypeError(f"expected an int, got {type(value).__name__}")
        return b"%d" % value

    def decode(self, data: bytes) -> int:
        try:
            return int(data)
        except ValueError:  # its message has the value, which may be secret
            raise ValueError("the value is not a decimal integer") from None


class Json:
    """Compact JSON with sorted keys, so that equal values have equal bytes. A tuple is read back as a list."""

    def encode(self, value: Any) -> bytes:
        data = json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
        if (read := json.loads(data)) != value:
            check_round_trip(value, read, tuples_as_lists=True)
        return data

    def decode(self, data: bytes) -> Any:
        return json.loads(data)


TEXT = Text()
JSON = Json()
_PLAIN: dict[type, Codec[Any]] = {str: TEXT, bytes: _Bytes(), int: _Integer()}


class Model(Generic[V]):
    """JSON that is validated against a class. pydantic validates its own classes, and msgspec all others.

    Both raise a subclass of ValueError.
    """

    def __init__(self, kind: type[V]) -> None:
        self._kind = _built_in(kind) or kind
        self._dump: Callable[[V], bytes]
        self._load: Callable[[bytes], V]
        if _has_pydantic(kind):
            from pydantic import TypeAdapter

            adapter = TypeAdapter(kind)
            aliases = cache(lambda: Aliases(adapter.core_schema))  # forward references may not be resolved yet
            self._dump = partial(adapter.dump_json, by_alias=True, round_trip=True)
            self._load = lambda data: adapter.validate_json(aliases().readable(data))
        else:
            import msgspec.json

            self._dump, self._load = msgspec.json.encode, msgspec.json.Decoder(kind).decode

    def encode(self, value: V) -> bytes:
        if not isinstance(value, (int, float) if self._kind is float else self._kind):
            raise TypeError(f"expected a {self._kind.__name__}, got {type(value).__name__}")
        data = self._dump(value)
        check_round_trip(value, self._load(data))
        return data

    def decode(self, data: bytes) -> V:
        return self._load(data.removeprefix(BOM_UTF8))


def codec_of(given: Codec[V] | type[V]) -> Codec[V]:
    """Raises TypeError."""
    codec: Any = _PLAIN.get(given, given) if isinstance(given, type) else given
    methods = [hasattr(codec, name) for name in ("encode", "decode")]
    if isinstance(given, type) and not all(methods) and (is_dataclass(given) or _is_pydantic(given)):
        return Model(given)
    if not any(methods):
        if _built_in(given):
            return Model(codec)
        raise TypeError(
            f"expected a codec such as JSON or TEXT, a type such as int or dict, a dataclass or a pydantic 2 model, got {given!r}"
        )
    found: Codec[V] = codec
    return found


def decoded(codec: Codec[V], kv: KeyValue) -> V:
    """A codec's error gets a note with the key."""
    try:
        return codec.decode(kv.value)
    except Exception as error:
        error.add_note(f"in the value of key {kv.key!r} at revision {kv.mod_revision}")
        raise


def _built_in(kind: object) -> type | None:
    """The class of its values, if that is one that is stored as JSON: list for `list[int]`, dict for a TypedDict."""
    origin: Any = get_origin(kind) or kind
    if hasattr(origin, "__required_keys__"):  # typing.is_typeddict misses those of typing_extensions
        return dict
    return origin if origin in (float, bool, list, dict) else None


def _has_pydantic(kind: type) -> bool:
    return _is_pydantic(kind) or any(map(_has_pydantic, get_args(kind)))


def _is_pydantic(kind: type) -> bool:
    return hasattr(kind, "__pydantic_validator__")
