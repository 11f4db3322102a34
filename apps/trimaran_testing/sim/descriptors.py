"""Simulated file descriptors, for which a task can wait as for real ones. Knows nothing about networks."""

from __future__ import annotations

from abc import ABC, abstractmethod
from itertools import count
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final

import trio
from outcome import Error

#: No real descriptor has such a high number.
_FIRST_NUMBER: Final = 1 << 30


class Descriptor(ABC):
    """Attributes: `selector` is the descriptor that watches this one, if any."""

    def __init__(self, table: Descriptors) -> None:
        self.selector: Descriptor | None = None
        self._table = table
        self._number = table.add(self)
        self._waiting: dict[int, trio.lowlevel.Task] = {}

    @property
    @abstractmethod
    def ready(self) -> int:
        """EVENT_READ, EVENT_WRITE, both or 0."""

    @property
    def is_open(self) -> bool:
        return self._number >= 0

    def fileno(self) -> int:
        return self._number

    def close(self) -> None:
        self._table.remove(self._number)
        self._number = -1

    def abandon(self, *, is_silent: bool) -> None:  # noqa: ARG002
        """The owning process has died. After a power failure, which `is_silent`, no other machine is notified."""
        self.close()

    def wake(self) -> None:
        """Call this inside its process whenever it may have become ready."""
        for event in [event for event in self._waiting if event & self.ready]:
            trio.lowlevel.reschedule(self._waiting.pop(event))
        if self.selector is not None:
            self.selector.wake()

    def interrupt(self) -> None:
        while self._waiting:
            trio.lowlevel.reschedule(self._waiting.popitem()[1], Error(trio.ClosedResourceError()))

    async def wait(self, event: int) -> None:
        if event in self._waiting:
            raise trio.BusyResourceError
        if event & self.ready:
            await trio.lowlevel.checkpoint()
            return

        def abort(_raise_cancel: object) -> trio.lowlevel.Abort:
            del self._waiting[event]
            return trio.lowlevel.Abort.SUCCEEDED

        self._waiting[event] = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(abort)


class Descriptors:
    """The open descriptors of one process."""

    def __init__(self) -> None:
        self._open: dict[int, Descriptor] = {}
        self._numbers = count(_FIRST_NUMBER)

    def add(self, descriptor: Descriptor) -> int:
        number = next(self._numbers)
        self._open[number] = descriptor
        return number

    def remove(self, number: int) -> None:
        self._open.pop(number, None)

    def abandon(self, *, is_silent: bool) -> None:
        for descriptor in list(self._open.values()):
            descriptor.abandon(is_silent=is_silent)

    def find(self, file: Any) -> Descriptor | None:
        return file if isinstance(file, Descriptor) else self._open.get(file)


class TrioIOManager:
    """Stands in for trio's I/O manager, to which it leaves the real descriptors."""

    def __init__(self, manager: Any, descriptors: Descriptors) -> None:
        self._manager = manager
        self._find = descriptors.find
        # Called in every pass of the scheduler.
        self.get_events, self.process_events = manager.get_events, manager.process_events

    def __getattr__(self, name: str) -> Any:
        return getattr(self._manager, name)

    async def wait_readable(self, file: Any) -> None:
        descriptor = self._find(file)
        await (self._manager.wait_readable(file) if descriptor is None else descriptor.wait(EVENT_READ))

    async def wait_writable(self, file: Any) -> None:
        descriptor = self._find(file)
        await (self._manager.wait_writable(file) if descriptor is None else descriptor.wait(EVENT_WRITE))

    def notify_closing(self, file: Any) -> None:
        descriptor = self._find(file)
        if descriptor is None:
            self._manager.notify_closing(file)
        else:
            descriptor.interrupt()
