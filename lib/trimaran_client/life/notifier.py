"""A notifier: wakes up all tasks that wait for it; each then checks what has changed."""

from __future__ import annotations

import anyio


class Notifier:
    """Wakes waiting tasks. Not latched: a task must check its condition, then wait with no checkpoint in between."""

    #: Made by the first waiter, so that a notifier without any needs no event loop.
    _event: anyio.Event | None = None

    def send(self) -> None:
        event, self._event = self._event, None
        if event is not None:
            event.set()

    async def wait(self) -> None:
        self._event = self._event or anyio.Event()
        await self._event.wait()
