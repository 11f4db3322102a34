"""Catches SIGTERM while the main thread waits. A loop's own signal handling would replace the program's, and not restore it."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from trimaran.platforms import register_at_fork


class Sigterm:
    """A handler that concurrent waits share. It also calls the program's own."""

    def __init__(self) -> None:
        self.was_caught, self.waits = False, 0
        self.previous = signal.getsignal(signal.SIGTERM)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self.was_caught = True
        if callable(self.previous):
            self.previous(number, frame)


def _restore() -> None:
    if isinstance(handler := signal.getsignal(signal.SIGTERM), Sigterm):
        signal.signal(signal.SIGTERM, handler.previous)


register_at_fork(after_in_child=_restore)  # so that a job can terminate its child


@contextmanager
def catching_sigterm() -> Iterator[Sigterm]:
    """Catch SIGTERM during the block, except off the main thread or if it is handled outside Python, as by uWSGI."""
    handler = Sigterm()
    if threading.current_thread() is not threading.main_thread() or handler.previous is None:
        yield handler
        return
    if isinstance(handler.previous, Sigterm):
        handler = handler.previous
    handler.waits += 1
    try:
        signal.signal(signal.SIGTERM, handler)
        yield handler
    finally:
        handler.waits -= 1
        if not handler.waits:
            _restore()
