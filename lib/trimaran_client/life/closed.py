"""Rejects calls on a closed client, and calls from an event loop other than the client's own."""

from __future__ import annotations

import asyncio
import os
from threading import get_ident

from trimaran.api.errors import Canceled, Stopped


class ClientClosed(Stopped, Canceled):
    """The client's block has exited, or its node has failed, in which case exiting the block raises the cause."""

    text = "the client is closed: its block has exited or its node has failed"


class OwnLoop:
    """The event loop in which this object was created. A thread runs one trio loop at a time."""

    __slots__ = ("_loop", "_process_id")

    def __init__(self) -> None:
        self._loop = running_loop()
        self._process_id = os.getpid()

    def check(self) -> None:
        """Raise RuntimeError in any other loop or process, where the connections would hang intermittently."""
        if running_loop() != self._loop or os.getpid() != self._process_id:
            raise RuntimeError(
                "the client belongs to another event loop: open one in each loop, or use connect_blocking"
            )


def running_loop() -> object:
    return asyncio._get_running_loop() or get_ident()
