"""What the pipeline needs from the runtime: threads for plugins that may block, and the observers' queues."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from trimaran.api.errors import ApiError
from trimaran.api.policy import Event


class PolicyPort(Protocol):
    def run(self, plugin: str, job: Callable[[], Any], timeout_s: float, done: Callable[[Any], None], /) -> None:
        """Run `job` on a thread. Calls `done` in a later turn with its result, its exception, or a TimeoutError."""
        ...

    def failed(self, plugin: str, error: BaseException, /) -> None:
        """Log and count a plugin's failure, which may be any exception, such as a Rust panic. Raises KeyboardInterrupt."""
        ...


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
