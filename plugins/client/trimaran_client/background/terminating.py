"""Catches SIGTERM while the main thread waits. A loop's own signal handling would replace the program's, and not restore it."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from trimaran_client.forking import Process


class Sigterm:
    """A handler that concurrent waits share. It also calls the program's own."""

    def __init__(self) -> None:
        self.was_caught, self.waits = False, 0
        self.previous, self.process = signal.getsignal(signal.SIGTERM), Process.current

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self.was_caught = True
        if callable(self.previous):
            self.previous(number, frame)
        elif self.process.is_ancestor:  # a job's forked child must still end
            signal.signal(number, self.previous)
            signal.raise_signal(number)


@contextmanager
def catching_sigterm() -> Iterator[Sigterm]:
    """Catches nothing in another thread, or if a server such as uWSGI handles the signal outside Python."""
    handler = Sigterm()
    if threading.current_thread() is not threading.main_thread() or handler.previous is None:
        yield handler
        return
    if isinstance(handler.previous, Sigterm):
        handler = handler.previous
    handler.process, handler.waits = Process.current, handler.waits + 1
    try:
        signal.signal(signal.SIGTERM, handler)
        yield handler
    finally:
        handler.waits -= 1
        if not handler.waits and isinstance(signal.getsignal(signal.SIGTERM), Sigterm):
            signal.signal(signal.SIGTERM, handler.previous)
