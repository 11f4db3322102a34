"""What access control needs from the runtime: threads for plugins that may block."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol


class PolicyPort(Protocol):
    def run(self, plugin: str, job: Callable[[], Any], timeout_s: float, done: Callable[[Any], None], /) -> None:
        """Run `job` on a thread. Calls `done` in a later turn with its result, its exception, or a TimeoutError."""
        ...

    def failed(self, plugin: str, error: BaseException, /) -> None:
        """Log and count a plugin's failure, which may be any exception, such as a Rust panic. Raises KeyboardInterrupt."""
        ...
