"""Runs a coroutine whose calls block the thread, so that it needs no event loop."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import TypeVar

T = TypeVar("T")


class NeedsLoop(Exception):
    """Nothing was written. The work must be repeated in an event loop, which can wait, retry and clean up."""


def complete_here(call: Awaitable[T]) -> T:
    try:
        call.__await__().send(None)
    except StopIteration as ended:
        result: T = ended.value
        return result
    raise AssertionError(f"{call} waits for a loop")
