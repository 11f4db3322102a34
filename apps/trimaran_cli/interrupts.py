"""Lets a command remove its temporary files and objects on SIGTERM or SIGHUP."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType

import click


def heeded(*names: str) -> list[int]:
    """The signals that this system has, except ignored ones, as under nohup."""
    numbers = (getattr(signal, name) for name in names if hasattr(signal, name))
    return [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]


def ending_signals() -> list[int]:
    return [signal.SIGINT, signal.SIGTERM, *heeded("SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGBREAK")]


@contextmanager
def unwinding_on_signals() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, and then exit with a shell's code for the signal.

    Only the first signal counts, so that a repeated one does not interrupt the clean-up.
    """
    received: list[int] = []

    def interrupt(number: int, frame: FrameType | None) -> None:
        if not received:
            received.append(number)
            # Inside trio.run this is trio's handler, which raises KeyboardInterrupt only where that is safe.
            handler = signal.getsignal(signal.SIGINT)
            assert callable(handler)
            handler(signal.SIGINT, frame)

    with ExitStack() as restore:
        if threading.current_thread() is threading.main_thread():
            # A shell's background job ignores SIGINT, and trio replaces only the default handler.
            restore.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
            for number in heeded("SIGTERM", "SIGHUP"):
                restore.callback(signal.signal, number, signal.signal(number, interrupt))
        try:
            yield
        except KeyboardInterrupt:
            if received:
                raise click.exceptions.Exit(128 + received[0]) from None
            raise
