"""`client.periodic` for threads."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from trimaran_client.blocking.adapters import Adapter, blocking, run_on_thread
from trimaran_client.closed import ClientClosed
from trimaran_client.periodic.calling import JobFunction
from trimaran_client.periodic.job import F, PeriodicJob


class BlockingPeriodicJob(Adapter[PeriodicJob]):
    """See `PeriodicJob`. Each run has a worker thread, in which an async function runs under `asyncio.run`."""

    last_run = blocking(PeriodicJob.last_run)

    def start(self, function: F) -> F:
        """Take part in the job, in the background, until `stop` or until the client closes. Returns `function`."""
        if calls := self.inner._settings.client.backend.detached_calls:
            self.portal.keep_open(before_close=calls.workers.drain)
        run_on_thread(self.portal, partial(self.inner._start, JobFunction(function, has_own_loop=True)))
        return function

    __call__ = start

    def stop(self) -> None:
        """Start no more runs in this process. Waits for its current run, unless that is the caller."""
        with suppress(ClientClosed):  # closing stops the job too
            self.run(PeriodicJob.stop)
