"""Measures how long each task holds the member's loop, and reports those that hold it for too long.

A step is what a trio task does between two waits. The steps of the trio tasks that a task starts count as its own. A
thread reports a step that is still running, because it may never end.
"""

from __future__ import annotations

import sys
import threading
import traceback
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio

from trimaran.hooks.log import Logger
from trimaran.runtime.base.system import SYSTEM

_FRAMES_SHOWN: Final = 8
_ADVICE: Final = "the member serves nothing meanwhile: move blocking work to a thread, with trio.to_thread.run_sync"


class _Step:
    __slots__ = ("began", "first_report", "name")

    def __init__(self, name: str, began: float) -> None:
        self.name = name
        self.began = began
        #: Taken by whichever thread counts the step as a stall.
        self.first_report = threading.Lock()


class Stalls(trio.abc.Instrument):
    """Detects tasks that block the loop. `busy_s` and `counts` are by task name. Costs nothing while no task runs."""

    def __init__(self, log: Logger, limit_s: float) -> None:
        self.busy_s: defaultdict[str, float] = defaultdict(float)
        self.counts: defaultdict[str, int] = defaultdict(int)
        self._log = log
        self._now = SYSTEM.get().monotonic
        self._limit_s = limit_s
        self._names: dict[trio.lowlevel.Task, str] = {}
        self._step: _Step | None = None
        self._runs = 0
        self._idle = threading.Event()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch for stalls during a run. Enter before its trio task starts, and exit after that has ended."""
        if not self._runs:
            self._idle = threading.Event()
            SYSTEM.get().watchdog("task-stalls", partial(self._watch, threading.get_ident(), self._idle))
            trio.lowlevel.add_instrument(self)
        self._runs += 1
        try:
            yield
        finally:
            self._runs -= 1
            if not self._runs:
                trio.lowlevel.remove_instrument(self)
                self._idle.set()

    def adopt(self, name: str) -> None:
        """From now on, the current trio task and its descendants belong to the task `name`."""
        self._names[trio.lowlevel.current_task()] = name
        self._step = _Step(name, self._now())

    # Called by trio, for all of its tasks.

    def task_spawned(self, task: trio.lowlevel.Task) -> None:
        nursery = task.parent_nursery
        if nursery is not None and nursery.parent_task in self._names:
            self._names[task] = self._names[nursery.parent_task]

    def task_exited(self, task: trio.lowlevel.Task) -> None:
        self._names.pop(task, None)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if task in self._names:
            self._step = _Step(self._names[task], self._now())

    def after_task_step(self, task: trio.lowlevel.Task) -> None:  # noqa: ARG002 - trio's signature
        step = self._step
        if step is not None:
            self._step = None
            took_s = self._now() - step.began
            self.busy_s[step.name] += took_s
            if took_s >= self._limit_s:
                self._count(step)
                self._log.warning("task_stalled", task=step.name, took_s=round(took_s, 3), next_step=_ADVICE)

    def _count(self, step: _Step) -> bool:
        """Count the step as a stall. Returns False if it was already counted."""
        is_first = step.first_report.acquire(blocking=False)
        if is_first:
            self.counts[step.name] += 1
        return is_first

    def _watch(self, loop_thread: int, idle: threading.Event) -> None:
        while not idle.wait(self._limit_s):
            step = self._step
            if step is not None and self._now() - step.began >= self._limit_s:
                stack = "".join(traceback.format_stack(sys._current_frames()[loop_thread], _FRAMES_SHOWN))
                if step is self._step and self._count(step):
                    self._log.error("task_blocking", task=step.name, stack=stack.rstrip(), next_step=_ADVICE)
