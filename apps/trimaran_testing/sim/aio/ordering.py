"""Makes anyio cancel asyncio's tasks in a repeatable order.

A cancel scope keeps its tasks and inner scopes in two private sets, whose order depends on memory addresses. anyio has no
switch for that, so this module replaces them. It is the simulator's only use of anyio's internals.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableSet
from contextlib import contextmanager
from typing import Any

from trimaran_testing.sim.internals import internals


@contextmanager
def ordered_cancellation() -> Iterator[None]:
    """For the scopes that are created during the block."""
    scope_class = internals("anyio._backends._asyncio", "CancelScope._tasks", "CancelScope._child_scopes").CancelScope
    original = scope_class.__init__

    def initialize(scope: Any, *args: Any, **options: Any) -> None:
        original(scope, *args, **options)
        scope._tasks, scope._child_scopes = _OrderedSet(), _OrderedSet()

    scope_class.__init__ = initialize
    try:
        yield
    finally:
        scope_class.__init__ = original


class _OrderedSet(MutableSet[object]):
    def __init__(self) -> None:
        self._items: dict[object, None] = {}

    def __contains__(self, value: object) -> bool:
        return value in self._items

    def __iter__(self) -> Iterator[object]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    def add(self, value: object) -> None:
        self._items[value] = None

    def discard(self, value: object) -> None:
        self._items.pop(value, None)
