"""The task of a periodic job or a consumer.

state      what it does                                  `request_stop`    `interrupt`
idle       waits for work                                ends it           ends it
starting   claims the work                               after the run     ends it
running    calls the function, and stores the result     after the run     its claim counts as lost
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import Final, TypeVar

import anyio

from trimaran.api.errors import ApiError, NoSpace, PermissionDenied
from trimaran_client.background.calling import JobFunction
from trimaran_client.background.pools import is_pool_child
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import RETRY_S, is_closed, is_outage
from trimaran_client.data.wall_clock import CLOCK_POLL_S
from trimaran_client.leases.leasing import LeaseLost
from trimaran_client.life.closed import ClientClosed, running_loop
from trimaran_client.life.closing import CURRENT_WORKER, drain_limit_s, life_of
from trimaran_client.life.in_progress import Doer, in_progress
from trimaran_client.life.tasks import Stage, spawn
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.process.log_relay import LOG

T = TypeVar("T")

_ERROR_CHARACTERS_MAX: Final = 500


class BaseWorker(ABC):
    """Runs jobs in a background task, which it starts. `what` names it in the log, and `prefix` has its keys."""

    #: What the log says about an interrupted run.
    _INTERRUPTED: str

    def __init__(
        self, backend: Backend, function: JobFunction, what: str, prefix: bytes, stop_timeout_s: float | None
    ) -> None:
        self.backend, self._function, self._what, self.prefix = backend, function, what, prefix
        self.stop_timeout_s = stop_timeout_s
        self._doer = Doer(self, running_loop(), is_daemon=function.has_own_loop)
        self._whole, self._idle = anyio.CancelScope(), anyio.CancelScope()
        self._running: InnerClaim | None = None
        self.is_stopping = False
        self._logged = ""
        #: What has ended it, for its handle's `wait`.
        self.error: ApiError | None = None
        self.ended = anyio.Event()
        #: Set by its handle's `wait`.
        self.is_awaited = anyio.Event()
        self.life = life_of(backend)
        spawn(self._work, Context(), self.interrupt, stage=Stage.FIRST)
        self.life.workers[self] = None

    @abstractmethod
    async def _run_next(self) -> None:
        """Wait for work in `_while_idle`, and run it."""

    async def _finish(self) -> None:  # noqa: B027  # optional
        """Wait for what the last run has left in the background."""

    @property
    def drain_s(self) -> float:
        return drain_limit_s(self.stop_timeout_s) - in_progress().waited_s

    def request_stop(self) -> None:
        self.is_stopping = True
        self._idle.cancel()

    def interrupt(self) -> None:
        self.time_out()

    def time_out(self) -> None:
        """Tell the function to stop. Its claim's key stays until it has returned."""
        self.request_stop()
        if self._running is None:
            self._whole.cancel()
        else:
            self._interrupt(self._running)

    def _interrupt(self, claim: InnerClaim) -> None:
        if not claim.lost:
            LOG.warning("%s has not stopped in time (stop_timeout_s). %s", self._what, self._INTERRUPTED)
            claim.lose("it was stopped, or the client is closing")

    async def _work(self) -> None:
        """Give each run a new task, so that it inherits no context variable or cancellation from the previous one."""
        try:
            if self._function.is_imported_by_child:
                await self._while_idle(self._until_wanted)
            while not self.is_stopping:
                spawn(partial(self._turn, has_run := anyio.Event()), Context(), self.interrupt)
                await has_run.wait()
            await self._finish()
        finally:
            del self.life.workers[self]
            self.ended.set()

    async def _until_wanted(self) -> None:
        """A pool ends its children without notice, so one runs no job merely because it has imported the program."""
        while (is_in_pool := is_pool_child()) is None and not self.is_awaited.is_set():  # noqa: ASYNC110
            await anyio.sleep(RETRY_S)
        if is_in_pool:
            LOG.info("%s does not run in the child of a process pool, unless that calls its wait()", self._what)
            await self.is_awaited.wait()

    async def _turn(self, has_run: anyio.Event) -> None:
        CURRENT_WORKER.set(self)
        try:
            with anyio.CancelScope() as self._whole:
                try:
                    await self._run_next()
                except Exception as error:  # a schedule's function may raise anything
                    await self._while_idle(partial(anyio.sleep, self._pause_after_s(error)))
        except BaseException:  # from a signal handler
            self.is_stopping = True
            raise
        finally:
            has_run.set()

    async def _while_idle(self, wait: Callable[[], Awaitable[T]]) -> T | None:
        with anyio.CancelScope() as self._idle:
            if not self.is_stopping:
                return await wait()
        return None

    def _pause_after_s(self, error: Exception) -> float:
        """Return how long to pause after the error, and log it if it is new."""
        text = described(error)
        if isinstance(error, PermissionDenied):
            text += f"; it needs to read and write the prefix {self.prefix!r}"
        elif isinstance(error, NoSpace):
            text += "; if waiting jobs fill the store, raise its quota instead of deleting them"
        if text != self._logged and not (self.is_stopping and isinstance(error, ClientClosed)):
            LOG.warning("%s cannot run: %s", self._what, text)
        self._logged = text
        if not isinstance(error, ApiError):
            return CLOCK_POLL_S
        self.is_stopping |= is_closed(self.backend, error)
        return RETRY_S if is_outage(self.backend, error) or isinstance(error, LeaseLost) else CLOCK_POLL_S


def described(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"[:_ERROR_CHARACTERS_MAX]
