"""What a call needs from the observers' queues (observers.py), which have threads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from trimaran.api.errors import ApiError
from trimaran.api.policy import Event


class Observers(Protocol):
    """`before_response`: some observer must have recorded a write before it is acknowledged."""

    before_response: bool

    @property
    def problem(self) -> str:
        """Why writes are refused; empty if they are not."""
        ...

    def unix_time(self) -> float: ...

    def stopwatch(self) -> float: ...

    def observe(self, event: Event, size_bytes: int, /) -> None: ...

    def when_recorded(self, done: Callable[[], None], /) -> None:
        """Call `done` once those observers have recorded all events so far."""
        ...

    def refusal(self, is_write: bool, /) -> ApiError | None:
        """The error for a new request, if a required observer could not record it."""
        ...
