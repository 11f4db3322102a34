"""Lets the key `q` end a live view."""

from __future__ import annotations

import os
import select
import signal
import termios
import tty
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

_STDIN: Final = 0
_POLL_S: Final = 0.05


async def wait_for_input() -> None:
    try:
        await trio.lowlevel.wait_readable(_STDIN)
    except OSError:  # on macOS, kqueue and poll reject /dev/tty
        while not select.select([_STDIN], [], [], 0)[0]:  # noqa: ASYNC110
            await trio.sleep(_POLL_S)
        await trio.lowlevel.checkpoint()


async def until_quit_key(work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` until the user presses q. However it ends, the terminal's settings are restored."""
    if not _has_keyboard():
        await work()
        return
    saved = termios.tcgetattr(_STDIN)
    try:
        tty.setcbreak(_STDIN, termios.TCSANOW)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_cancel_on_key, nursery.cancel_scope)
            nursery.start_soon(_follow_job_control)
            await work()
            nursery.cancel_scope.cancel()
    finally:
        if _has_keyboard():
            termios.tcsetattr(_STDIN, termios.TCSANOW, saved)


def _has_keyboard() -> bool:
    """Whether this is the foreground job. A background job is stopped if it reads or configures its terminal."""
    with suppress(OSError):  # not the controlling terminal, so there is no job control
        return os.tcgetpgrp(_STDIN) == os.getpgrp()
    return os.isatty(_STDIN)


async def _cancel_on_key(scope: trio.CancelScope) -> None:
    while True:
        await wait_for_input()
        if os.read(_STDIN, 1) in (b"q", b""):
            scope.cancel()


async def _follow_job_control() -> None:
    """Restore cbreak mode when the job continues: after Ctrl-Z, the shell puts the terminal back into line mode."""
    with trio.open_signal_receiver(signal.SIGCONT) as signals:
        async for _ in signals:
            if _has_keyboard():
                tty.setcbreak(_STDIN, termios.TCSANOW)
