"""The program's handle for a worker."""

from __future__ import annotations

from typing import Final

import anyio

from trimaran_client.background.terminating import Sigterm, catching_sigterm
from trimaran_client.background.worker import BaseWorker
from trimaran_client.life.closing import CURRENT_WORKER
from trimaran_client.life.timeouts import GRACE_S
from trimaran_client.process.forking import Process

_SIGNAL_POLL_S: Final = 0.1


class Handle:
    def __init__(self) -> None:
        self._workers: dict[Process, BaseWorker] = {}

    async def stop(self) -> None:
        """Start no more jobs or runs in this process, and wait for the current one, for at most `stop_timeout_s`.

        >>> consumer = store.work_queue("emails").consume(print)
        >>> consumer.stop()

        With an async store, `await` it. A job may stop its own consumer; that call does not wait.
        """
        if worker := self._workers.get(Process.current):
            worker.request_stop()
            caller = CURRENT_WORKER.get()  # if it is stopping too, the two might wait for each other
            if not (isinstance(caller, BaseWorker) and caller.is_stopping):
                with anyio.move_on_after(worker.stop_timeout_s):
                    await worker.ended.wait()
                worker.time_out()
                with anyio.move_on_after(GRACE_S):
                    await worker.ended.wait()

    async def wait(self) -> None:
        """Wait until it has stopped. End a worker's script with this, because background jobs do not keep a program running.

        >>> emails = store.work_queue("emails")
        >>> consumer = emails.consume(lambda job: consumer.stop())
        >>> _ = emails.enqueue(b"the last job")
        >>> consumer.wait()

        With an async store, `await` it. In the main thread, SIGTERM stops all of the store's consumers and
        periodic jobs, and lets their current jobs finish. Raises RuntimeError if it was not started in this
        process, and the error that has ended a consumer with `idle_timeout_s`, such as that of a long outage.
        """
        with catching_sigterm() as sigterm:
            await wait_until_stopped(self, sigterm)


def workers_of(handle: Handle) -> dict[Process, BaseWorker]:
    return handle._workers


async def wait_until_stopped(handle: Handle, sigterm: Sigterm) -> None:
    """`Handle.wait`, for a caller that catches SIGTERM itself, as a thread must."""
    worker = handle._workers.get(Process.current)
    if worker is None:
        raise RuntimeError("it was not started in this process, so there is nothing to wait for")
    worker.is_awaited.set()
    while not (worker.ended.is_set() or sigterm.was_caught):
        with anyio.move_on_after(_SIGNAL_POLL_S):
            await worker.ended.wait()
    if sigterm.was_caught:
        await worker.life.stop_workers()
    if worker.error is not None:
        raise worker.error
