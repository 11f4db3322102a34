"""asyncio's own event loop, with a simulated clock and selector. It overrides only public methods."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping
from contextvars import Context
from selectors import BaseSelector, SelectorKey
from typing import Any, TypeVarTuple
from weakref import WeakKeyDictionary

from trimaran_testing.sim.descriptors import Descriptors
from trimaran_testing.sim.process import DriftingClock

Args = TypeVarTuple("Args")


class LoopObserver:
    """Is called between the loop's callbacks. `owner` is the task that has set the timer."""

    def before_turn(self) -> None:
        """The loop is not running yet."""

    def before_timer(self, owner: asyncio.Task[Any] | None) -> None:
        """The timer's callback is next."""

    def after_timer(self, owner: asyncio.Task[Any] | None) -> None:
        """No task has run since the timer's callback."""


class SimulatedEventLoop(asyncio.SelectorEventLoop):
    """Never blocks: a turn that would wait sets the clock's `idle_until` instead."""

    def __init__(self, clock: DriftingClock, descriptors: Descriptors) -> None:
        self.observers: list[LoopObserver] = []
        self._simulated_clock = clock
        self._seen_tasks: WeakKeyDictionary[asyncio.Task[Any], None] = WeakKeyDictionary()
        super().__init__(_Selector(descriptors, self._selected))
        self.set_debug(False)  # even with PYTHONASYNCIODEBUG

    def turn(self) -> None:
        """Poll the sockets, and run the callbacks and timers that are due."""
        for observer in self.observers:
            observer.before_turn()
        self.run_forever()

    def _selected(self, wait_s: float) -> None:
        self.stop()
        if wait_s > 0:
            self._simulated_clock.idle_until = self.time() + wait_s

    def all_tasks(self) -> list[asyncio.Task[Any]]:
        """`asyncio.all_tasks()`, in the order of their creation."""
        listed = asyncio.all_tasks(self)
        return [task for task in self._seen_tasks if task in listed]

    def time(self) -> float:
        return self._simulated_clock.current_time()

    def call_soon(
        self, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.Handle:
        # A task factory would miss the tasks that are created directly, but every task schedules its first step.
        if isinstance(task := getattr(callback, "__self__", None), asyncio.Task):
            self._seen_tasks[task] = None
        return super().call_soon(callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Args], object], *args: *Args, context: Context | None = None
    ) -> asyncio.TimerHandle:
        # The loop fires a timer up to a nanosecond early. On a clock that stands still, anyio would set it again for ever.
        when = round(when, 6) + 0.5e-6 if when > self.time() else when
        return super().call_at(when, self._fire, asyncio.current_task(self), callback, args, context=context)

    def _fire(self, owner: asyncio.Task[Any] | None, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        for observer in self.observers:
            observer.before_timer(owner)
        callback(*args)
        for observer in self.observers:
            observer.after_timer(owner)


class _Selector(BaseSelector):
    """Takes only numbers. A real descriptor is never ready. `selected` gets the time that `select` would have waited."""

    def __init__(self, descriptors: Descriptors, selected: Callable[[float], None]) -> None:
        self._descriptors = descriptors
        self._selected = selected
        self._keys: dict[Any, SelectorKey] = {}

    def register(self, fileobj: Any, events: int, data: Any = None) -> SelectorKey:
        self._keys[fileobj] = SelectorKey(fileobj, fileobj, events, data)
        return self._keys[fileobj]

    def unregister(self, fileobj: Any) -> SelectorKey:
        return self._keys.pop(fileobj)

    def get_map(self) -> Mapping[Any, SelectorKey]:
        return self._keys

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        ready = [
            (key, events)
            for key in self._keys.values()
            if (descriptor := self._descriptors.find(key.fd)) and (events := key.events & descriptor.ready)
        ]
        self._selected(0 if ready else math.inf if timeout is None else timeout)
        return ready
