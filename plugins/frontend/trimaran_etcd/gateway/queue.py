"""Runs long work of the gateway's calls in slices, so that other requests are served in between."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol


class Sliced(Protocol):
    def run_slice(self) -> bool:
        """Do one slice. Returns whether there is more."""
        ...


class SliceQueue:
    """Calls with long responses or bodies, served in turn.

    `wake` is called when there is work; the owner then calls `step`.
    """

    __slots__ = ("_calls", "wake")

    def __init__(self, wake: Callable[[], None] = lambda: None) -> None:
        self._calls: deque[Sliced] = deque()
        self.wake = wake

    def __len__(self) -> int:
        return len(self._calls)

    def add(self, call: Sliced) -> None:
        self._calls.append(call)
        self.wake()

    def step(self) -> None:
        """Do one slice of the next call."""
        if self._calls:
            call = self._calls.popleft()
            if call.run_slice():
                self._calls.append(call)
