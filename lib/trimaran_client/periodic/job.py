"""The program's handle for a periodic job."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import TypeVar

from trimaran_client.background.calling import JobFunction
from trimaran_client.background.handle import Handle, workers_of
from trimaran_client.data.durations import whole_seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import KeyLike, encode_key
from trimaran_client.life.closing import checked_stop_timeout
from trimaran_client.locks.mutex import encode_label
from trimaran_client.locks.session import TTL_S, SessionClient
from trimaran_client.periodic.record import LastRun, Record
from trimaran_client.periodic.schedule import NextTime, Schedule
from trimaran_client.periodic.worker import JobSettings, Worker
from trimaran_client.process.forking import Process
from trimaran_client.process.system import SYSTEM

F = TypeVar("F", bound=Callable[..., object])


class PeriodicJob(Named, Handle):
    """A job that runs once in each period. `store.periodic` has an example. As a decorator, it is the same as `start`."""

    def __init__(
        self,
        client: SessionClient,
        name: KeyLike,
        every: float | timedelta | NextTime,
        *,
        ttl_s: int | timedelta = TTL_S,
        label: str | None = None,
        stop_timeout_s: float | timedelta | None = None,
    ) -> None:
        check_async(client)
        super().__init__()
        limit_s = checked_stop_timeout(stop_timeout_s)
        self._settings = JobSettings(client, encode_key(name), Schedule(every), whole_seconds(ttl_s), label, limit_s)
        # Try the schedule now, so that mistakes are raised here, and not in the background.
        self._settings.schedule.first(SYSTEM.unix_time())
        encode_label(label)
        if not (isinstance(self._settings.ttl_s, int) and self._settings.ttl_s > 0):
            raise ValueError(f"ttl_s must be a positive number of seconds, got {ttl_s}")

    def _shown_name(self) -> bytes:
        return self._settings.name

    def start(self, function: F) -> F:
        """Take part in the job, in the background, until `stop` or until the client closes. Returns `function`."""
        start_job(self, JobFunction(function, has_own_loop=False))
        return function

    __call__ = start

    async def last_run(self) -> LastRun | None:
        """Read the record of the latest run, in any process; None before the first. Raises ValueError if it is damaged.

        >>> store.periodic("jobs/digest", 3600).last_run() is None
        True
        """
        stored, holder, _ = await self._settings.read()
        return Record.decode(stored.value).last_run(holder.create_revision if holder else None) if stored else None


def settings_of(job: PeriodicJob) -> JobSettings:
    return job._settings


def start_job(job: PeriodicJob, function: JobFunction) -> None:
    workers = workers_of(job)
    earlier = workers.get(Process.current)
    if earlier and not earlier.ended.is_set():
        raise RuntimeError("the periodic job is already started: each function needs a job with its own name")
    workers[Process.current] = Worker(job._settings, function)
