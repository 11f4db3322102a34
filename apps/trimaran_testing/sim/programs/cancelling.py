"""The cancellation of a program's call, and how it is drawn under trio."""

from __future__ import annotations

import math
from random import Random
from typing import Any, Protocol

import trio


class Cancellation(Protocol):
    """A block around one call. It may cancel the call, and then absorbs that cancellation."""

    @property
    def cancelled_at(self) -> float:
        """By the process's clock. It is in the future if the call was not cancelled."""

    async def __aenter__(self) -> None: ...

    async def __aexit__(self, kind: Any, error: BaseException | None, trace: Any, /) -> bool: ...


def draw_delay_s(random: Random) -> float:
    return random.choice((0.002, 0.05, 2.0)) * random.random()


class TrioCancellation(trio.abc.Instrument):
    """Cancels this share of the calls: at one of their awaits, or after some time."""

    def __init__(self, random: Random, share: float) -> None:
        self._scope = trio.CancelScope()
        self._task = trio.lowlevel.current_task()
        self._awaits = math.inf
        if random.random() < share:
            if random.random() < 0.3:
                self._scope.relative_deadline = draw_delay_s(random)
            else:
                self._awaits = int(random.expovariate(0.25))

    @property
    def cancelled_at(self) -> float:
        return self._scope.deadline

    async def __aenter__(self) -> None:
        self._scope.__enter__()
        if self._awaits < math.inf:
            trio.lowlevel.add_instrument(self)

    async def __aexit__(self, kind: Any, error: BaseException | None, trace: Any, /) -> bool:
        if self._awaits < math.inf:
            trio.lowlevel.remove_instrument(self)
        return bool(self._scope.__exit__(kind, error, trace))

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if task is self._task:
            if not self._awaits:
                self._scope.deadline = trio.current_time()
                self._scope.cancel()
            self._awaits -= 1
