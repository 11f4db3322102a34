"""An order plugin over the simulator's log in memory, for nodes in one process."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any

from trimaran.hooks.order import OrderPlugin, SharedLogOptions
from trimaran_testing.sim.shared_log import MemoryLog


class ThreadedLog:
    """A MemoryLog for several threads. `wait` polls. `failing` raises before a call, if it is set."""

    def __init__(self, cluster_id: int = 5, now: Callable[[], float] = time.monotonic) -> None:
        self.log = MemoryLog(cluster_id, now)
        self.cluster_id = self.log.cluster_id
        self.failing: Callable[[], None] = lambda: None
        self._lock = threading.Lock()

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.log, name)

        def call(*args: Any) -> Any:
            self.failing()
            with self._lock:
                return method(*args)

        return call

    def wait(self, member: int, timeout_s: float) -> Any:
        time.sleep(min(timeout_s, 0.005))
        with self._lock:
            return self.log.wait(member, timeout_s)

    def close(self) -> None:
        """The other nodes still use it."""


def plugin_over(log: ThreadedLog) -> OrderPlugin:
    def open_log(_: SharedLogOptions) -> Any:
        return log

    return OrderPlugin(name="memory", summary="for tests", open_shared_log=open_log)
