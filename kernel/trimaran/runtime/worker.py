"""A thread that runs blocking jobs one after another and reports results to the trio thread.

A job costs one queue operation and one `run_sync_soon`, about a third less than trio's thread pool. Jobs run in the
order of submission: writes of a log must not overtake each other.

Switching threads still costs as much as the sync of a fast disk, and under load the two threads also wait for the
GIL. So a job marked as short runs directly on the trio thread, as long as most such jobs take at most IN_PLACE_S. If a
disk becomes slow, it blocks the loop for a few jobs, and then for one job every TRY_AGAIN_S.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from typing import Any, TypeVar

import trio

T = TypeVar("T")

#: How long a job may regularly block the loop, in seconds: a fiftieth of a heartbeat interval.
IN_PLACE_S = 0.002
#: How often to test whether a slow disk has become fast. Jobs on the thread do not show it: they wait for the GIL.
TRY_AGAIN_S = 1.0
#: After this many more slow jobs than fast ones, jobs go to the thread. A few are slow on any disk, because they also
#: wait for the GIL.
_SLOW_MAX = 8

_Job = tuple[Callable[[], Any], Callable[[Any], None]]


class Arrivals:
    """How results reach the trio thread. A node sets `run` to run the turn that they need immediately."""

    def __init__(self) -> None:
        self.run: Callable[[Callable[[], None]], None] = _directly


def _directly(work: Callable[[], None]) -> None:
    work()


class Worker:
    """Runs jobs and calls `done(result)`. If a job raises, the result is the exception.

    `done` is called on the trio thread, outside any task: it must not raise, and should return soon.
    """

    def __init__(self, name: str, arrivals: Arrivals | None = None) -> None:
        self._arrivals = arrivals or Arrivals()
        self._token = trio.lowlevel.current_trio_token()
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._handed_over = 0
        self._slow = 0
        self._try_again_at = 0.0
        self._ended = trio.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def submit(self, job: Callable[[], T], done: Callable[[T | Exception], None], *, short: bool = False) -> None:
        """`short`: the job may run immediately on this thread if the queue is empty.

        Then `done` is called before this returns.
        """
        if short and not self._handed_over:
            began = time.perf_counter()
            if self._slow < _SLOW_MAX or began >= self._try_again_at:
                result = result_of(job)
                ended = time.perf_counter()
                self._slow = min(self._slow + 1, _SLOW_MAX) if ended - began > IN_PLACE_S else max(self._slow - 1, 0)
                self._try_again_at = ended + TRY_AGAIN_S
                done(result)
                return
        self._handed_over += 1
        self._jobs.put((job, partial(self._report, done)))

    def _report(self, done: Callable[[T | Exception], None], result: T | Exception) -> None:
        self._handed_over -= 1
        self._arrivals.run(partial(done, result))

    async def run(self, job: Callable[[], T]) -> T:
        """Run one job and wait for it. If the wait is cancelled, the job still finishes."""
        finished = trio.Event()
        results: list[T | Exception] = []

        def done(result: T | Exception) -> None:
            results.append(result)
            finished.set()

        self.submit(job, done)
        await finished.wait()
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    def stop(self) -> None:
        """End the thread after the submitted jobs, without waiting for it."""
        self._jobs.put(None)

    async def close(self) -> None:
        """Let the submitted jobs finish, then end the thread. Cannot be cancelled."""
        self.stop()
        # Not `trio.to_thread`: its idle thread would outlive the node, and cannot be started while Python exits.
        with trio.CancelScope(shield=True):
            await self._ended.wait()
        self._thread.join()

    def _run(self) -> None:
        try:
            while (item := self._jobs.get()) is not None:
                job, done = item
                self._token.run_sync_soon(done, result_of(job))
            self._token.run_sync_soon(self._ended.set)
        except trio.RunFinishedError:
            return  # the trio run has ended


def result_of(job: Callable[[], T]) -> T | Exception:
    try:
        return job()
    except Exception as error:
        return error
    except BaseException as error:
        # A plugin may raise any BaseException. The thread must survive it, or all later jobs would wait forever.
        result = RuntimeError(f"{type(error).__name__}: {error}")
        result.__cause__ = error
        return result
