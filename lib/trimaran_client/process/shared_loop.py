"""The one asyncio loop of a process in which all async jobs of blocking stores run.

It lasts as long as the process, because an object such as a module's HTTP client belongs to the loop that has used it first.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from typing import Final

from trimaran_client.process.caught import Caught
from trimaran_client.process.forking import Process
from trimaran_client.process.system import SYSTEM

#: How long a call of a blocking store may hold up other jobs: at least this long, and a third more at most.
BLOCKING_S = 15.0
#: They start only when they are needed.
_THREADS_MAX: Final = 4096


class SharedRun:
    """One job or periodic run in the loop."""

    def __init__(self, owner: SharedLoop) -> None:
        self._owner = owner

    @staticmethod
    def here() -> SharedRun | None:
        """The run that is calling in the loop's thread. A thread that it starts inherits its variables, but blocks no one."""
        run = CURRENT_RUN.get()
        if run is None or threading.current_thread() is not run._owner.thread:
            return None
        return run

    def check_blocks_no_other(self) -> None:
        """End a long wait that stalls other runs. They may hold what it waits for, or what its holder waits for."""
        if self._owner.runs - {self}:
            raise RuntimeError(
                f"a call of a blocking store has held up the other async jobs for {BLOCKING_S:g} s, because they share "
                "one event loop: wait in `asyncio.to_thread`, or make the job's function an ordinary one"
            )


CURRENT_RUN: Final[ContextVar[SharedRun | None]] = ContextVar("CURRENT_RUN", default=None)


def blocking_s_max() -> float:
    """Random, so that only one of two processes that wait for each other gives up."""
    return BLOCKING_S * SYSTEM.random.uniform(1, 4 / 3)


class SharedLoop:
    def __init__(self) -> None:
        self.runs: set[SharedRun] = set()
        self.loop = asyncio.new_event_loop()
        # With asyncio's few threads, jobs that wait there for a lock would keep its holder from getting one.
        self.loop.set_default_executor(ThreadPoolExecutor(_THREADS_MAX, "trimaran async job"))
        self.thread = threading.Thread(target=self._serve, name="trimaran async jobs", daemon=True)

    def _serve(self) -> None:
        asyncio.set_event_loop(self.loop)
        while True:
            # asyncio passes these on from any task, but they must end only that. A job may also stop the loop.
            with suppress(SystemExit, KeyboardInterrupt):
                self.loop.run_forever()

    def run(self, call: Awaitable[object]) -> object:
        """Block until the call has ended. Its task gets the context variables of this thread."""
        caught = asyncio.run_coroutine_threadsafe(self._as_run(call), self.loop).result()
        return caught.take()

    def probe(self) -> threading.Event:
        """An event that is set as soon as nothing blocks the loop."""
        has_responded = threading.Event()
        self.loop.call_soon_threadsafe(has_responded.set)
        return has_responded

    async def _as_run(self, call: Awaitable[object]) -> Caught:
        run = SharedRun(self)
        CURRENT_RUN.set(run)
        self.runs.add(run)
        with Caught() as caught:
            caught.result = await call
        self.runs.discard(run)
        return caught


_BY_PROCESS: Final[dict[Process, SharedLoop]] = {}
_STARTING: Final[dict[Process, threading.Lock]] = {}


def shared_loop() -> SharedLoop:
    """Started at its first use. A forked child gets its own."""
    with _STARTING.setdefault(Process.current, threading.Lock()):
        if Process.current not in _BY_PROCESS:
            made = SharedLoop()
            made.thread.start()
            _BY_PROCESS[Process.current] = made
        return _BY_PROCESS[Process.current]
