"""What a client refuses: calls after its end, and calls from another event loop than its own."""

from __future__ import annotations

import asyncio
from threading import get_ident

from trimaran.api.errors import Canceled, Stopped


class ClientClosed(Stopped, Canceled):
    """The client's block has ended, or its node has failed; in that case the end of the block raises the reason."""

    text = "the client is closed: its block has ended, or its node has failed"


class OwnLoop:
    """The event loop in which this object was created. A thread has one of trio's at a time."""

    __slots__ = ("_loop",)

    def __init__(self) -> None:
        self._loop = _running()

    def check(self) -> None:
        """Raises RuntimeError in another one, where the connections would hang now and then."""
        if _running() != self._loop:
            raise RuntimeError(
                "the client belongs to another event loop: open one in each loop, or use connect_blocking"
            )


def _running() -> object:
    return asyncio._get_running_loop() or get_ident()
