"""The observers' queues, each with a thread that hands it to the plugin in batches.

The member's thread only appends. Each counter is written by one thread, so there are no locks. At most one job
waits for the thread until the queue is closed.
"""

from __future__ import annotations

import threading
import traceback
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import trio

from trimaran.api.errors import ApiError, NotRecording
from trimaran.api.policy import Event, Observer, Outcome
from trimaran.hooks.log import Logger
from trimaran.runtime.access.policy import Arrive
from trimaran.runtime.base.system import SYSTEM

#: Events, and bytes of their requests, that may wait. A required observer's queue then still takes the writes in
#: flight, and as many other events again.
EVENTS_MAX = 65_536
BYTES_MAX: Final = 64 * 1024 * 1024
#: An observer that takes longer for one batch has stalled. A stop waits as long for the last events.
STALLED_S = 5.0
#: How long events are collected unless responses wait for them, and the most in one batch.
BATCH_S: Final = 0.05
BATCH_EVENTS_MAX: Final = 4096
_RETRY_S: Final = 0.5
_ALWAYS: Final = (Outcome.DENIED, Outcome.REJECTED)


class ObserverQueues:
    """Implements observer_port.Observers."""

    def __init__(self) -> None:
        self._queues: list[ObserverQueue] = []
        self._required: list[ObserverQueue] = []
        self._awaited: list[ObserverQueue] = []
        self.before_response = False
        self.unix_time = SYSTEM.get().unix_time
        self.stopwatch = SYSTEM.get().stopwatch

    def open(self, name: str, settings: Observer, log: Logger, arrive: Arrive) -> ObserverQueue:
        queue = ObserverQueue(name, settings, log, arrive)
        self._queues.append(queue)
        if queue.required:
            self._required.append(queue)
        if queue.before_response:
            self._awaited.append(queue)
            self.before_response = True
        return queue

    def observe(self, event: Event, size_bytes: int) -> None:
        for queue in self._queues:
            queue.add(event, size_bytes)

    def when_recorded(self, done: Callable[[], None]) -> None:
        for queue in self._awaited:
            done = partial(queue.when_recorded, done)
        done()

    def refusal(self, is_write: bool) -> ApiError | None:
        for queue in self._queues:
            if queue.is_behind() and queue.required and (is_write or queue.reads):
                queue.refused += 1
                return NotRecording(f"trimaran: the observer {queue.name}{NotRecording.SUFFIX}")
        return None

    @property
    def problem(self) -> str:
        """Why writes are refused; empty if they are not."""
        for queue in self._required:
            if queue.is_behind():
                return f"the observer {queue.name} {NotRecording.PROBLEM}"
        return ""


class ObserverQueue:
    def __init__(self, name: str, settings: Observer, log: Logger, arrive: Arrive) -> None:
        self.name = name
        self.reads = bool(settings.reads)
        self.required = bool(settings.required)
        self.before_response = bool(settings.before_response)
        self.refused = 0
        self._record: Callable[[Sequence[Any]], None] = settings.record
        self._prepare = settings.prepare
        self._prepare_failed = False
        self._log = log
        self._events: deque[object] = deque()
        self._sizes: deque[int] = deque()
        self._added = self._added_bytes = self._overflowed = 0
        self._removed = self._removed_bytes = self._lost = 0
        self._busy_since: float | None = None
        self._failing = self._warned = self._scheduled = False
        #: Taken from the queue, and not recorded yet.
        self._batch: list[object] = []
        #: Callbacks for `when_recorded`, each with the number of events that it waits for.
        self._waiters: deque[tuple[int, Callable[[], None]]] = deque()
        self._arrive = arrive
        self._closing = threading.Event()
        self._system = SYSTEM.get()
        self._worker = self._system.worker("observer", name)

    @property
    def waiting(self) -> int:
        return self._added - self._removed

    @property
    def dropped(self) -> int:
        return self._overflowed + self._lost

    def _is_full(self, times: int = 1) -> bool:
        return self.waiting >= times * EVENTS_MAX or self._added_bytes - self._removed_bytes >= times * BYTES_MAX

    def is_behind(self) -> bool:
        """Whether the observer is slow or failing. Logs when it falls behind."""
        since = self._busy_since
        slow = self._is_full() or (since is not None and self._system.monotonic() - since > STALLED_S)
        if slow and not self._warned:
            effect = "requests are refused" if self.required else "events are dropped once its queue is full"
            self._log.error("observer_behind", observer=self.name, waiting=self.waiting, effect=effect)
        self._warned = slow or (self._warned and self._added > self._removed)
        return slow or self._failing

    def add(self, event: Event, size_bytes: int) -> None:
        is_write = event.request.is_write
        if not (is_write or self.reads or event.outcome in _ALWAYS):
            return
        if self._is_full() and not (self.required and (is_write or not self._is_full(2))):
            self._overflowed += 1
            return
        item = self._prepared(event)
        if item is None:
            return
        self._added += 1
        self._added_bytes += size_bytes
        self._events.append(item)
        self._sizes.append(size_bytes)
        if not self._scheduled:
            self._schedule()

    def _prepared(self, event: Event) -> object:
        if self._prepare is None:
            return event
        try:
            return self._prepare(event)
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt):  # Ctrl-C is not the plugin's failure
                raise
            if not self._prepare_failed:
                self._prepare_failed = True
                self._log.error("observer_failed", observer=self.name, error=traceback.format_exc())
            self._overflowed += not self.required
            return event if self.required else None

    def when_recorded(self, done: Callable[[], None]) -> None:
        if self._removed >= self._added:
            done()
        else:
            self._waiters.append((self._added, done))

    def _release(self) -> None:
        while self._waiters and self._waiters[0][0] <= self._removed:
            self._waiters.popleft()[1]()

    def _schedule(self, _result: object = None) -> None:
        self._scheduled = self.waiting > 0 and not self._closing.is_set()
        if self._scheduled:
            delay_s = _RETRY_S if self._batch else 0.0 if self.before_response else BATCH_S
            self._worker.submit(partial(self._drain, delay_s), self._schedule)
        if self._waiters and not self._closing.is_set():
            self._arrive(self._release)

    async def close(self) -> None:
        self._closing.set()
        with trio.move_on_after(STALLED_S) as wait:
            await self._worker.run(partial(self._drain, 0.0))
        if wait.cancelled_caught:
            self._worker.stop()
        else:
            await self._worker.close()
        if self.waiting:
            self._log.error("observer_events_lost", observer=self.name, events=self.waiting)

    # On the thread.

    def _drain(self, delay_s: float) -> None:
        """Pass the events to the plugin. A required observer's failed batch is kept for the next call."""
        self._system.pause(delay_s, self._closing)
        while self._batch or self._sizes:
            count = min(len(self._sizes), BATCH_EVENTS_MAX)
            taken = self._batch = self._batch or [self._events.popleft() for _ in range(count)]
            if not self._hand_over(taken) and self.required:
                return
            self._batch = []
            self._lost += len(taken) if self._failing else 0
            self._removed_bytes += sum([self._sizes.popleft() for _ in taken])
            self._removed += len(taken)
            if self.before_response and not self._closing.is_set():  # responses wait for this batch
                return

    def _hand_over(self, batch: list[object]) -> bool:
        self._busy_since = self._system.monotonic()
        try:
            self._record(tuple(batch))
        except BaseException as error:  # no exception of a plugin may end the thread
            if not self._failing:
                effect = "requests are refused" if self.required else "events are dropped"
                # A full disk or an unreachable destination is not a bug, so it gets no traceback.
                cause = f"{type(error).__name__}: {error}" if isinstance(error, OSError) else traceback.format_exc()
                self._log.error("observer_failed", observer=self.name, effect=effect, error=cause)
            self._failing = True
        else:
            if self._failing:
                self._log.info("observer_recovered", observer=self.name, dropped=self.dropped)
            self._failing = False
        self._busy_since = None
        return not self._failing
