"""The deadlines of running calls, watched by one task. A cancel scope for each call would cost as much as the call.

Owns the deadlines and the task that waits for the nearest one; the call itself decides how it ends. Times are
`time.monotonic`'s.
Invariant: the task never sleeps past the nearest deadline. It may wake once for a call that has already
ended.
"""

from __future__ import annotations

from math import inf
from typing import Protocol

import anyio

from trimaran_client.process.system import SYSTEM


class ExpiringCall(Protocol):
    def expire(self) -> None: ...


class Deadlines:
    """A call must be removed by the code that added it, also after `expire`."""

    __slots__ = ("_nearest", "_rescheduled", "_times")

    def __init__(self) -> None:
        self._times: dict[ExpiringCall, float] = {}
        self._nearest = inf
        self._rescheduled = anyio.Event()

    def add(self, call: ExpiringCall, at: float) -> None:
        self._times[call] = at
        if at < self._nearest:
            self._nearest = at
            self._rescheduled.set()

    def remove(self, call: ExpiringCall) -> None:
        del self._times[call]

    async def run(self) -> None:
        """Runs until it is cancelled."""
        while True:
            rescheduled = self._rescheduled = anyio.Event()
            with anyio.move_on_after(self._nearest - SYSTEM.monotonic()):
                await rescheduled.wait()
            if not rescheduled.is_set():
                self._end_late(SYSTEM.monotonic())

    def _end_late(self, now: float) -> None:
        late = [call for call, at in self._times.items() if at <= now]
        self._nearest = min((at for at in self._times.values() if at > now), default=inf)
        for call in late:
            call.expire()
