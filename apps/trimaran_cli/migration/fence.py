"""A fence for a running store: it stops all writes, but the store can still be read, watched, hashed and saved.

The fence is the CORRUPT alarm. With it, all members of an etcd or trimaran cluster reject writes, compactions, and
creating or revoking leases, for all clients. It is raised in the name of a member, so that operators see it in `alarm
list` and can clear it with `alarm disarm`.
Source: etcd server/etcdserver/apply/apply_corrupt.go (what the alarm rejects), v3_server.go (reads, which it does not).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import TracebackType

import anyio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.client import Client
from trimaran_client.data.values_maintenance import AlarmKind

_ALARM = "/etcdserverpb.Maintenance/Alarm"


class MigrationFailed(Exception):
    """The source cannot be moved now, and accepts writes as before. The message gives the reason."""


async def check_no_fence(source: Client) -> None:
    """Raises MigrationFailed if the source already has a CORRUPT alarm."""
    if any(alarm.kind == AlarmKind.CORRUPT for alarm in await source.maintenance.alarms()):
        raise MigrationFailed(
            "the source has a CORRUPT alarm: an earlier migration stopped its writes, or its members have diverged. "
            "Check this (etcdctl alarm list, endpoint hashkv --cluster), disarm it, and start over"
        )


class WriteFreeze:
    """A block in which writes to the source are stopped, by `stop_writes` or by a fence.

    If it fails, the fence is removed. Attributes:
        since: the time when the writes stopped, by anyio's clock.
    """

    def __init__(
        self, source: Client, endpoint: str | None, stop_writes: Callable[[], Awaitable[object]] | None
    ) -> None:
        self._source = source
        self._endpoint = endpoint
        self._stop_writes = stop_writes
        self._fenced_member = 0
        self.since = 0.0

    async def stop(self) -> None:
        if self._stop_writes is not None:
            await self._stop_writes()
            self.since = anyio.current_time()
            return
        member = (await self._source.maintenance.status(self._endpoint)).member_id
        self.since = anyio.current_time()
        self._fenced_member = member
        await self._ask(pb.AlarmRequest.ACTIVATE)

    async def __aenter__(self) -> WriteFreeze:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Raises MigrationFailed if the fence cannot be removed."""
        if kind is None or not self._fenced_member:
            return
        with anyio.CancelScope(shield=True):
            try:
                await self._ask(pb.AlarmRequest.DEACTIVATE)
            except errors.ApiError as refused:
                raise MigrationFailed(
                    f"the source still rejects writes ({refused}): to allow them again, run etcdctl alarm disarm"
                ) from refused

    async def _ask(self, action: int) -> None:
        alarm = pb.AlarmRequest(action=action, memberID=self._fenced_member, alarm=pb.AlarmType.CORRUPT)
        await self._source.backend.call(_ALARM, alarm.SerializeToString())
