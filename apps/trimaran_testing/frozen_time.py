"""Keeps the program's event loop running while its tests freeze the time.

freezegun replaces the clocks that trio and asyncio read with a date. No timer fires meanwhile, and those that are set
meanwhile are decades ahead afterwards: leases would neither be renewed nor expire. The timers of an async client, a node
and their plugins all belong to the loop, so its clock is replaced. That never happens to a clock that the program has
chosen.
"""

from __future__ import annotations

import asyncio
import sys
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from types import BuiltinFunctionType
from typing import Any
from weakref import WeakKeyDictionary

from trimaran.clock import monotonic
from trimaran_client.opening import LOOP_HOOKS


@contextmanager
def keep_timers_running() -> Iterator[None]:
    """Keep the timers of async clients and nodes that open in this block running while freezegun freezes the time.

    >>> import asyncio, trimaran
    >>> from trimaran_testing import keep_timers_running
    >>> async def main():
    ...     async with trimaran.open_store("data") as store:
    ...         return await store.increment("visits")
    >>> with keep_timers_running():
    ...     asyncio.run(main())
    1

    Opening one replaces its event loop's default clock, until that loop ends. So your own timers in that loop keep running
    too, and `tick()` still advances them, except with `auto_tick_seconds`. The fixtures enter this block for you, and
    blocking clients do not need it.
    """
    LOOP_HOOKS.append(_replace_clock)
    try:
        yield
    finally:
        LOOP_HOOKS.remove(_replace_clock)


class _RunningClock:
    """Real time, plus the steps by which a test advances a frozen clock in order to fire its own timers.

    `read` is the loop's former clock, and `offset` its distance from the real one. Implements `trio.abc.Clock`.
    """

    def __init__(self, read: Callable[[], float], offset: float) -> None:
        self._read = read
        self._real_offset = offset
        self._offset = read() - monotonic() if _is_patched() else offset
        #: The date of each freeze at the last reading.
        self._dates: WeakKeyDictionary[object, Any] = WeakKeyDictionary()

    def current_time(self) -> float:
        if _is_patched():
            self._follow_step()
        return monotonic() + self._offset

    def _follow_step(self) -> None:
        freeze = next(reversed(getattr(sys.modules.get("freezegun.api"), "freeze_factories", ())), None)
        if freeze is None or hasattr(freeze, "step_width"):  # with `auto_tick_seconds`, every reading is a step
            return
        date = freeze.time_to_freeze
        last_date, self._dates[freeze] = self._dates.get(freeze, date), date
        if date > last_date and not self._is_exempt():
            self._offset += (date - last_date).total_seconds()

    def _is_exempt(self) -> bool:
        """As with `real_asyncio=True`."""
        return abs(self._read() - self._real_offset - monotonic()) < 1

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()

    def start_clock(self) -> None:
        pass


def _replace_clock() -> None:
    """For the running loop, until it ends. Can be repeated."""
    if find_spec("freezegun") is None:
        return
    if (loop := asyncio._get_running_loop()) is None:
        _keep_trio_running()
    elif getattr(loop.time, "__module__", None) in ("asyncio.base_events", "freezegun.api"):
        loop.time = _RunningClock(lambda: type(loop).time(loop), 0).current_time  # type: ignore[method-assign]


def _keep_trio_running() -> None:
    import trio

    clock = trio.lowlevel.current_clock()
    if type(clock).__name__ != "SystemClock":
        return
    # trio reads `perf_counter`, which on Windows has another origin than `monotonic`.
    perf_counter = getattr(sys.modules.get("freezegun.api"), "real_perf_counter", time.perf_counter)
    now = monotonic()  # first, so that the loop's time cannot step back
    try:  # trio has no public way to change the clock of a run
        running = _RunningClock(clock.current_time, clock.offset + perf_counter() - now)  # type: ignore[attr-defined]
        trio.lowlevel.current_task()._runner.clock = running  # type: ignore[assignment]
    except AttributeError:
        message = (
            f"with trio {trio.__version__}, freezegun stops trimaran's timers: upgrade trimaran, or use an older trio"
        )
        warnings.warn(message, RuntimeWarning, stacklevel=1)


def _is_patched() -> bool:
    return not isinstance(time.monotonic, BuiltinFunctionType)
