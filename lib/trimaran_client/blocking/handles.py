"""The handles of periodic jobs and consumers, for threads."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from trimaran_client.background.calling import JobFunction
from trimaran_client.background.handle import Handle, wait_until_stopped
from trimaran_client.background.terminating import catching_sigterm
from trimaran_client.blocking.adapters import Adapter, blocking, run_on_thread, same_as
from trimaran_client.calls.backend import Backend
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.closing import lives_of
from trimaran_client.life.in_progress import prepare_for_exit
from trimaran_client.periodic.job import F, PeriodicJob, settings_of, start_job
from trimaran_client.queues.consumer import Consumer
from trimaran_client.threads.portal import Portal

H = TypeVar("H", bound=Handle)


def drain_before_closing(portal: Portal[Any], backend: Backend) -> None:
    """Have closing, and the interpreter's exit, wait for the work in progress."""
    prepare_for_exit()
    portal.before_close(lives_of(backend).at(portal.thread_id).drain)


class BlockingHandle(Adapter[H]):
    @same_as(Handle.stop)
    def stop(self) -> None:
        with suppress(ClientClosed):  # closing stops it too
            self._run(Handle.stop)

    @same_as(Handle.wait)
    def wait(self) -> None:
        with catching_sigterm() as sigterm, suppress(ClientClosed):
            self._run(wait_until_stopped, sigterm)


class BlockingConsumer(BlockingHandle[Consumer]):
    """The result of `queue.consume`."""


class BlockingPeriodicJob(BlockingHandle[PeriodicJob]):
    """The result of `store.periodic`. An ordinary function runs in a worker thread, and an async one in a shared asyncio loop."""

    last_run = blocking(PeriodicJob.last_run)

    def start(self, function: F) -> F:
        """Take part in the job, in the background, until `stop` or until the client closes. Returns `function`."""
        drain_before_closing(self._portal, settings_of(self._inner).client.backend)
        self._portal.keep_open()
        run_on_thread(self._portal, partial(start_job, self._inner, JobFunction(function, has_own_loop=True)))
        return function

    __call__ = start
