"""A wake-up for one task. Synchronous code on the trio thread sets it, any number of times; one wait consumes it."""

from __future__ import annotations

import trio


class Signal:
    """Cheaper than a new trio.Event each time: the member's task waits on it once a turn."""

    __slots__ = ("_held", "_is_set", "_task")

    def __init__(self) -> None:
        self._is_set = False
        self._held = False
        self._task: trio.lowlevel.Task | None = None

    def set(self) -> None:
        """Wake the waiting task, or let the next wait return immediately. Only call this on the trio thread."""
        self._is_set = True
        if not self._held:
            self._wake()

    def _wake(self) -> None:
        task, self._task = self._task, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def hold(self) -> None:
        """Do not wake the task until `take`: the caller does its work meanwhile."""
        self._held = True

    def take(self) -> bool:
        """End the hold. Returns whether the signal was set, and clears it."""
        was_set, self._is_set, self._held = self._is_set, False, False
        return was_set

    async def wait(self) -> None:
        """Wait until the signal is set, and clear it.

        Always a checkpoint; a cancelled wait leaves the signal unchanged.
        """
        if self._is_set:
            await trio.lowlevel.checkpoint()
        else:
            self._task = trio.lowlevel.current_task()

            def abort(_: object) -> trio.lowlevel.Abort:
                self._task = None
                return trio.lowlevel.Abort.SUCCEEDED

            await trio.lowlevel.wait_task_rescheduled(abort)
        self._is_set = False
