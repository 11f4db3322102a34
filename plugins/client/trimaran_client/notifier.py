"""A notifier: wakes up all tasks that wait for it; each then checks what has changed."""

from __future__ import annotations

import anyio


class Notifier:
    """Not latched: a task must check its condition, and then wait without a checkpoint in between."""

    def __init__(self) -> None:
        self._event = anyio.Event()

    def send(self) -> None:
        event, self._event = self._event, anyio.Event()
        event.set()

    async def wait(self) -> None:
        await self._event.wait()
