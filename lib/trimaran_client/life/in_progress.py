"""Records the jobs and periodic runs in progress, and delays the end of the main thread for those in daemon threads.

`atexit` is too late for that: by then, thread pools refuse work, and so asyncio cannot even look up a host name. They are shut
down by a private hook of `threading`, so this uses the same one. Without that hook, the work still gets its time at `atexit`.
Waits poll, because a thread must be able to record its work without a lock (../threads/crossing.py).
"""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import cache
from importlib import import_module
from math import inf
from typing import Final, NamedTuple

from trimaran_client.life.timeouts import GRACE_S
from trimaran_client.process.forking import Process
from trimaran_client.process.system import SYSTEM

POLL_S: Final = 0.01


class Doer(NamedTuple):
    """A thread, task or worker, and its client's event loop. The interpreter does not wait for one that `is_daemon`."""

    identity: object
    loop: object
    is_daemon: bool

    @property
    def is_paused(self) -> bool:
        return self.is_daemon and in_progress().is_exiting


class Work(NamedTuple):
    """A piece of work in progress. `owner` is its client's Life, and `limit_s` how long a stop waits for it."""

    what: str
    doer: Doer
    owner: object
    limit_s: float


class InProgress:
    """The work of one process, by the object that has recorded it."""

    def __init__(self) -> None:
        self.work: dict[object, Work] = {}
        self._waited_s, self._exiting_until = 0.0, -inf
        self._delayed_until = -inf

    def all(self) -> list[Work]:
        return list(self.work.copy().values())

    @property
    def is_exiting(self) -> bool:
        """Whether daemons must take no further job. That ends again, because other threads or exit hooks may need them."""
        return SYSTEM.monotonic() < self._exiting_until

    @property
    def waited_s(self) -> float:
        """How much of each limit the exit has used up."""
        return self._waited_s if self.is_exiting else 0.0

    def delay_exit(self, limit_s: float) -> None:
        """Record that a store needs up to this long to close. If the program exits meanwhile, it waits for that."""
        self._delayed_until = max(self._delayed_until, SYSTEM.monotonic() + limit_s)

    @property
    def delay_s(self) -> float:
        return max(self._delayed_until - SYSTEM.monotonic(), 0.0)

    def wait_at_exit(self) -> None:
        self._exiting_until = inf
        began, current = SYSTEM.monotonic(), self.work.copy().items()
        try:
            while any(
                each.doer.is_daemon and key in self.work and self._waited_s < each.limit_s for key, each in current
            ):
                threading.Event().wait(POLL_S)
                self._waited_s = SYSTEM.monotonic() - began
        finally:
            self._exiting_until = SYSTEM.monotonic() + GRACE_S


_BY_PROCESS: Final[dict[Process, InProgress]] = {}


def in_progress() -> InProgress:
    return _BY_PROCESS.get(Process.current) or _BY_PROCESS.setdefault(Process.current, InProgress())


@cache
def prepare_for_exit() -> None:
    with suppress(AttributeError, RuntimeError):  # there is no such hook, or the main thread has ended
        for pool in ("thread", "process"):  # first, because the hooks run in reverse order
            import_module(f"concurrent.futures.{pool}")
        threading._register_atexit(lambda: in_progress().wait_at_exit())  # type: ignore[attr-defined]
