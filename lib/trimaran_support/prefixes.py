"""Looks up settings by key prefix, at a cost that depends on the number of distinct prefix lengths only."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Generic, TypeVar

T = TypeVar("T")


class PrefixTable(Generic[T]):
    def __init__(self, values: Mapping[bytes, T]) -> None:
        self._values = dict(values)
        self._lengths = sorted({len(prefix) for prefix in values}, reverse=True)

    def matches(self, key: bytes) -> list[T]:
        """The values of all prefixes of the key, longest prefix first."""
        values, size = self._values, len(key)
        return [values[key[:length]] for length in self._lengths if length <= size and key[:length] in values]
