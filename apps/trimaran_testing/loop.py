"""A plugin's effects on its process: how long it blocks the event loop, and which sockets it leaves open."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable
from typing import Final

import trio

from trimaran.platforms import resource
from trimaran_testing.promises import equal, fail

#: The longest time for which a call may block the loop, in seconds: half of a heartbeat interval.
TURN_S_MAX: Final = 0.05
#: How long sockets may stay open after their use: as long as a thread may look up a name.
_CLOSING_S: Final = 15.0
#: Of several attempts the best one counts, as a busy machine may disturb some.
_ATTEMPTS: Final = 5


def check_turns(attempt: Callable[[LongestTurn], None]) -> None:
    """Fail if every attempt blocks the loop for too long. Each attempt measures itself."""
    held_s = []
    for _ in range(_ATTEMPTS):
        turn = LongestTurn()
        attempt(turn)
        held_s.append(turn.held_s)
        if turn.held_s < TURN_S_MAX:
            return
    fail(f"one step blocked the loop for {min(held_s) * 1000:.0f} ms or longer, in each of {_ATTEMPTS} attempts")


class LongestTurn(trio.abc.Instrument):
    """For `trio.run(..., instruments=[...])`, or around calls of a plugin: `with turn:`.

    `held_s` is the longest time that a step of a task, or a block, has worked or waited. Time in which the system ran
    other processes is not counted: the step has neither worked nor gone to sleep then.
    """

    def __init__(self) -> None:
        self.held_s = 0.0
        self._began = (0.0, 0.0, 0)

    def before_task_step(self, _task: trio.lowlevel.Task) -> None:
        self.__enter__()

    def after_task_step(self, _task: trio.lowlevel.Task) -> None:
        self.__exit__()

    def __enter__(self) -> None:
        self._began = _now()

    def __exit__(self, *_: object) -> None:
        (at, worked_s, slept), (ended, worked_until_s, slept_until) = self._began, _now()
        took_s = ended - at if slept_until > slept else worked_until_s - worked_s
        self.held_s = max(self.held_s, took_s)


def _now() -> tuple[float, float, int]:
    """The time, this thread's processor time, and how often it has gone to sleep."""
    return time.perf_counter(), time.thread_time(), resource.getrusage(_THREAD).ru_nvcsw


#: Only Linux counts for each thread.
_THREAD: Final = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


def open_sockets() -> set[tuple[int, int]]:
    """The sockets of this process: descriptors and inodes."""
    found = set()
    for number in map(int, os.listdir("/dev/fd")):
        try:
            status = os.fstat(number)
        except OSError:
            continue  # the descriptor that listed the directory
        if stat.S_ISSOCK(status.st_mode):
            found.add((number, status.st_ino))
    return found


async def until_closed(before: set[tuple[int, int]], after: str) -> None:
    """Fail if sockets other than `before` stay open. `after` names the preceding event for the message."""
    with trio.move_on_after(_CLOSING_S):
        while open_sockets() - before:  # noqa: ASYNC110 - closing a socket sends no event
            await trio.sleep(0.01)
    equal(len(open_sockets() - before), 0, f"sockets that stay open after {after}")
