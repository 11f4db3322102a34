"""A thread that runs blocking jobs one after another and reports results to the trio thread.

A job costs one queue operation and one `run_sync_soon`, about a third less than trio's thread pool. Jobs run in the
order of submission: writes of a log must not overtake each other.

Switching threads and waking the loop still costs as much as the sync of a fast disk. So the trio thread waits for a job
marked as short, as long as most such jobs take at most IN_PLACE_S. It gives up after WAIT_S, because a disk may hang, and
other members rely on this one. If there are none, the job runs directly on the trio thread. A disk that becomes slow
delays the loop for a few jobs, and then for one job every TRY_AGAIN_S.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, TypeVar

import trio

from trimaran.clock import monotonic
from trimaran.threads import CURRENT_THREAD

T = TypeVar("T")

#: How long a job may regularly block the loop, in seconds: a fiftieth of a heartbeat interval.
IN_PLACE_S = 0.002
#: The longest wait for a short job.
WAIT_S = 0.02
#: How often to test whether a slow disk has become fast. Jobs on the thread do not show it: they wait for the GIL.
TRY_AGAIN_S = 1.0
#: After this many more slow jobs than fast ones, jobs go to the thread. A few are slow on any disk, because they also
#: wait for the GIL.
_SLOW_MAX = 8

#: A job, its callback, and a lock if the trio thread waits. The thread that takes the lock decides how the result arrives.
_Job = tuple[Callable[[], Any], Callable[[Any], None], "threading.Lock | None"]
_STILL_RUNNING = object()


class Arrivals:
    """How results reach the trio thread. A replica sets `run` to run the turn that they need immediately."""

    def __init__(self) -> None:
        self.run: Callable[[Callable[[], None]], None] = _directly


def _directly(work: Callable[[], None]) -> None:
    work()


class Worker:
    """Runs jobs and calls `done(result)`. If a job raises, the result is the exception.

    `done` is called on the trio thread, outside any task: it must not raise, and should return soon.
    `may_block`: short jobs run on the trio thread, which they block if they hang.
    """

    may_block = True

    def __init__(self, name: str, arrivals: Arrivals | None = None) -> None:
        self._arrivals = arrivals or Arrivals()
        self._token = trio.lowlevel.current_trio_token()
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._results: SimpleQueue[Any] = SimpleQueue()
        self._handed_over = 0
        self._slow = 0
        self._try_again_at = 0.0
        self._ended = trio.Event()
        # The node's turn waits only for workers with its arrivals. Others, such as an observer's, may call the node.
        needed_by = threading.get_ident() if arrivals else None
        self._thread = threading.Thread(target=self._run, args=(needed_by,), name=name, daemon=True)
        self._thread.start()

    def submit(self, job: Callable[[], T], done: Callable[[T | Exception], None], *, short: bool = False) -> None:
        """`short`: this thread may run the job, or wait for it, if the queue is empty.

        Then `done` is called before this returns.
        """
        if short and not self._handed_over:
            began = monotonic()
            if self._slow < _SLOW_MAX or began >= self._try_again_at:
                result = result_of(job) if self.may_block else self._wait_for(job, done)
                ended = monotonic()
                self._slow = min(self._slow + 1, _SLOW_MAX) if ended - began > IN_PLACE_S else max(self._slow - 1, 0)
                self._try_again_at = ended + TRY_AGAIN_S
                if result is not _STILL_RUNNING:
                    done(result)
                return
        self._handed_over += 1
        self._jobs.put((job, partial(self._report, done), None))

    def _wait_for(self, job: Callable[[], T], done: Callable[[T | Exception], None]) -> Any:
        claim = threading.Lock()
        self._jobs.put((job, partial(self._report, done), claim))
        try:
            return self._results.get(timeout=WAIT_S)
        except Empty:
            if not claim.acquire(blocking=False):
                return self._results.get()
        self._handed_over += 1
        return _STILL_RUNNING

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
        # Not `trio.to_thread`: its idle thread would outlive the replica, and cannot be started while Python exits.
        with trio.CancelScope(shield=True):
            await self._ended.wait()
        self._thread.join()

    def _run(self, needed_by: int | None) -> None:
        CURRENT_THREAD.needed_by = needed_by
        try:
            while (item := self._jobs.get()) is not None:
                job, done, claim = item
                result = result_of(job)
                if claim is not None and claim.acquire(blocking=False):
                    self._results.put(result)
                else:
                    self._token.run_sync_soon(done, result)
                del item, job, done, result  # an idle thread must not keep them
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
