"""Runs trio in a thread other than the main one, also under Apache's mod_wsgi.

trio recognizes the main thread by calling `signal.signal`, which fails in any other. mod_wsgi replaces that function with
one that does nothing. So `trio.run` then calls `signal.set_wakeup_fd`, and fails there with TrioInternalError. Only guest
mode has a public way to skip that step. It waits for I/O in a second thread, which is slower, so it is used only then.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Awaitable, Callable
from queue import SimpleQueue
from typing import Any, TypeVar

import trio

T = TypeVar("T")


def run_trio(main: Callable[[], Awaitable[T]], clock: trio.abc.Clock | None = None) -> T:
    """Like `trio.run`."""
    if _is_mistaken_for_main_thread():
        return _run_as_guest(main, clock)
    return trio.run(main, clock=clock)


def _is_mistaken_for_main_thread() -> bool:
    if threading.current_thread() is threading.main_thread():
        return False
    try:
        signal.signal(signal.SIGINT, signal.getsignal(signal.SIGINT))
    except (TypeError, ValueError):  # the errors by which trio recognizes another thread
        return False
    return True


def _run_as_guest(main: Callable[[], Awaitable[T]], clock: trio.abc.Clock | None) -> T:
    steps: SimpleQueue[Callable[[], object]] = SimpleQueue()
    outcomes: list[Any] = []
    trio.lowlevel.start_guest_run(
        main,
        run_sync_soon_threadsafe=steps.put,
        done_callback=outcomes.append,
        host_uses_signal_set_wakeup_fd=True,
        clock=clock,
    )
    while not outcomes:
        step = steps.get()
        step()
    result: T = outcomes[0].unwrap()
    return result
