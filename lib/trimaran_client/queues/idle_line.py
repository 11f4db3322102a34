"""The line of a queue's idle consumers, in which only the first few react to a change at once.

A job wakes every consumer that watches the queue. So a take that keeps waking in vain puts a key in the line. Behind
the first few, it *rests* after a change before it reads the queue, unless the key before its own goes. So it reads at a
limited rate while jobs arrive, and not at all while nothing happens.

The line is only a hint: it never keeps anyone from taking a job. Those at its front may be dead, frozen or cut off, so
a rest is limited. It is longer the further back the consumer is.
Invariant: the first consumer in the line does not rest.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.outage import is_closed, is_outage
from trimaran_client.data.requests import Get
from trimaran_client.data.values import RangePage
from trimaran_client.leases.leasing import HeldLease
from trimaran_client.life.detached import start_clean_up
from trimaran_client.locks.waiting import until_deleted
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM

#: A take joins the line after it has woken this often. A lone consumer never does.
WAKE_UPS_MAX = 3
#: The length of the line's front.
FRONT: Final = 3
#: A consumer behind those rests for about this long for each one ahead of it.
REST_S = 0.5
#: Those further back count as this far back, because all that are ahead may have died with one process.
_AHEAD_MAX: Final = 10
#: Long, because renewals cost more the more consumers there are.
_TTL_S: Final = 60
#: A take does not rest for this long before it times out, so that it can still claim a waiting job.
_LAST_S = 2.0


class IdleLine:
    """One for each queue object. Once the store has refused a key in the line, its takes never rest."""

    def __init__(self, client: BaseClient, prefix: bytes) -> None:
        self.client = client
        self.prefix = prefix
        self.is_refused = False


class IdlePlace:
    """The place of one take, which it has only while it waits. `leave` or `abandon` must follow."""

    def __init__(self, line: IdleLine, deadline: float) -> None:
        self.wake_ups = 0
        self._line = line
        self._client = line.client
        self._rests_until = deadline - _LAST_S
        self._lease: HeldLease | None = None
        self._key = b""
        self._is_at_front = False
        #: Behind the front: the key before its own, and the number of those.
        self._ahead: RangePage | None = None

    @property
    def is_in_line(self) -> bool:
        return self._lease is not None

    async def line_up(self, revision: int) -> None:
        """Call this before watching the queue."""
        self._ahead = None
        if self.wake_ups >= WAKE_UPS_MAX and not (self._is_at_front or self._line.is_refused):
            await self._try(partial(self._find_place, revision))

    async def rest(self) -> bool:
        """Call this between watching the queue and reading it. Returns whether the take is behind the line's front."""
        if self._ahead is None:
            return False
        await self._try(partial(self._rest_behind, self._ahead))
        return True

    async def _try(self, step: Callable[[], Awaitable[None]]) -> None:
        if anyio.current_time() >= self._rests_until:
            return
        with anyio.CancelScope(deadline=self._rests_until):
            try:
                await step()
            except ApiError as error:
                if is_closed(self._client.backend, error):
                    raise
                if is_outage(self._client.backend, error):  # a watch outlasts it
                    self.abandon()
                    return
                LOG.info(
                    "idle consumers cannot line up under %r, so every job wakes them: %s", self._line.prefix, error
                )
                self._line.is_refused = True
                await self.leave()

    async def _find_place(self, revision: int) -> None:
        if self._lease is None:
            self._lease = await HeldLease(self._client.backend, _TTL_S, 0, revoke=True).__aenter__()
            self._key = self._line.prefix + b"%016x-%x" % (revision, self._lease.id)
            await self._client.put(self._key, b"", lease=self._lease.id)
        ahead = await self._client.request(Get(self._line.prefix, self._key, limit=1, order="descend"))
        # A key without a lease is no consumer's: an import may have brought it.
        self._is_at_front = ahead.count < FRONT or not ahead.kvs[0].lease
        if not self._is_at_front:
            self._ahead = ahead

    async def _rest_behind(self, ahead: RangePage) -> None:
        with anyio.move_on_after(REST_S * min(ahead.count, _AHEAD_MAX) * SYSTEM.random.uniform(0.5, 1.5)):
            await until_deleted(self._client, ahead.kvs[0], ahead.revision)

    async def leave(self) -> None:
        """Call this before a claim, which may need the key's share of a quota."""
        end = self._take_lease()
        if end is not None:
            with suppress(ApiError):  # the lease expires instead
                await end()

    def abandon(self) -> None:
        """Leave in the background, because the take has timed out or was interrupted."""
        end = self._take_lease()
        if end is not None:
            start_clean_up(self._client.backend, end)

    def _take_lease(self) -> Callable[[], Awaitable[None]] | None:
        """Give up the place, and return the call that deletes its key, if it has one."""
        lease = self._lease
        self._lease = None
        self._is_at_front = False
        if lease is None:
            return None
        return partial(lease.__aexit__, None, None, None)
