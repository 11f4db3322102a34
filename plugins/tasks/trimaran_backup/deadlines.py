"""Gives every call of a destination a deadline.

A call that hangs, as on a dead NFS mount, cannot be interrupted. So each runs on a daemon thread, which is abandoned at
the deadline. The call may still take effect later.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

import trio

from trimaran_backup.destination import Destination, Download, Upload
from trimaran_backup.errors import ArchiveError

T = TypeVar("T")

_CALLS_MAX: Final = 128


class Deadline:
    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._calls = threading.BoundedSemaphore(_CALLS_MAX)

    def run(self, action: str, call: Callable[..., T], *args: Any) -> T:
        if not self._calls.acquire(blocking=False):
            raise ArchiveError(f"cannot {action}: {_CALLS_MAX} calls still hang; fix the destination, or restart")
        future: Future[T] = Future()
        trio.lowlevel.start_thread_soon(partial(call, *args), partial(self._finish, future), "trimaran-backup")
        if wait([future], self._limit_s).not_done:
            future.add_done_callback(_discard)
            raise ArchiveError(f"cannot {action}: no response for {self._limit_s:g} s")
        return future.result()

    def _finish(self, future: Future[Any], outcome: Any) -> None:
        self._calls.release()
        try:
            future.set_result(outcome.unwrap())
        except Exception as error:
            future.set_exception(error)


def _discard(late: Future[Any]) -> None:
    """Close a file that was opened too late. The call has been reported as failed already."""
    if late.exception() is None and hasattr(late.result(), "close"):
        with suppress(ArchiveError):
            late.result().close()


class TimedDestination:
    """Implements destination.Destination."""

    def __init__(self, inner: Destination, deadline: Deadline) -> None:
        self._inner = inner
        self._deadline = deadline

    def __str__(self) -> str:
        return str(self._inner)

    def pages(self) -> Iterator[dict[str, str]]:
        run = partial(self._deadline.run, f"list {self}")
        pages = run(self._inner.pages)
        while (page := run(next, pages, None)) is not None:
            yield page

    def folder(self, name: str) -> TimedDestination:
        return TimedDestination(self._inner.folder(name), self._deadline)

    def make(self) -> None:
        self._deadline.run(f"create {self}", self._inner.make)

    def tidy(self) -> None:
        self._deadline.run(f"delete the partial files in {self}", self._inner.tidy)

    def create(self, name: str) -> Upload:
        run = partial(self._deadline.run, f"write {self}{name}")
        return _TimedFile(run, run(self._inner.create, name))

    def open(self, name: str) -> Download:
        run = partial(self._deadline.run, f"read {self}{name}")
        return _TimedFile(run, run(self._inner.open, name))

    def delete(self, name: str) -> None:
        self._deadline.run(f"delete {self}{name}", self._inner.delete, name)


class _TimedFile:
    """An upload or a download."""

    def __init__(self, run: Callable[..., Any], inner: object) -> None:
        self._run = run
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return partial(self._run, getattr(self._inner, name))
