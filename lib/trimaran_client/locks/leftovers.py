"""Deletes the keys of a session's lease that no claim wants: they would block other clients as long as the lease lives.

A request that creates a key, and gets no response, can be applied at any later time, for example by a member that was
paused. No comparison can prevent that, because a released lock looks like one that was never taken. So from then on its
key is watched, and deleted whenever it exists without a claim.

Invariants: a key is deleted only by its create revision, so a late deletion cannot hit a later claim. A new claim waits
while its key is `busy`, so it never takes over a key whose deletion may still be applied.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from functools import partial
from typing import TypeVar

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, Stopped
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.outage import is_inconclusive, retry_during_outage, until_known
from trimaran_client.data.requests import Delete, Get, Key, fresh
from trimaran_client.life.notifier import Notifier
from trimaran_client.life.tasks import Starter
from trimaran_client.locks.waiting import read_again, until_put
from trimaran_client.process.log_relay import LOG

T = TypeVar("T")


class Leftovers:
    """For one lease, until `end`. `claimed` has the keys that claims hold or are creating; call `notify` when one goes."""

    def __init__(self, client: BaseClient, tasks: Starter, claimed: Container[bytes]) -> None:
        self._client = client
        self._tasks = tasks
        self._claimed = claimed
        self._busy: dict[bytes, set[object]] = {}
        self._watched: dict[bytes, anyio.CancelScope] = {}
        self._changed = Notifier()
        self._has_ended = False
        #: Whether a request has ever had an unknown result. The lease must then be revoked, not reused.
        self._has_doubts = False

    @property
    def may_exist(self) -> bool:
        return self._has_doubts or bool(self._busy)

    def is_watching(self, key: bytes) -> bool:
        """Whether it deletes the key as soon as no claim holds that."""
        return key in self._watched

    def notify(self) -> None:
        self._changed.send()

    def end(self) -> None:
        """The lease is no longer renewed here, so its keys go with it, or belong to a successor."""
        self._has_ended = True
        for scope in self._watched.values():
            scope.cancel()
        self.notify()

    def occupy(self, key: bytes) -> Callable[[], None]:
        """The key is busy until the returned function is called."""

        def free() -> None:
            self._busy[key].remove(free)
            if not self._busy[key]:
                del self._busy[key]
            self.notify()

        self._busy.setdefault(key, set()).add(free)
        return free

    async def until_cleared(self, key: bytes) -> None:
        while key in self._busy and not self._has_ended:
            await self._changed.wait()

    def deletion(self, key: bytes, delete: Callable[[], Awaitable[T]]) -> Callable[[], Awaitable[T]]:
        """A call that repeats `delete` until it succeeds or the lease ends. It must be made: the key is busy from now."""
        free = self.occupy(key)

        async def run() -> T:
            try:
                return await until_known(self._client.backend, delete, lambda _: not self._has_ended)
            except BaseException as error:
                self._has_doubts = True
                if isinstance(error, ApiError) and not (self._has_ended or isinstance(error, Stopped)):
                    # Otherwise the key goes with its lease.
                    _warn(key, error)
                raise
            finally:
                free()

        return run

    async def delete(self, key: bytes, create_revision: int) -> None:
        compare = [Key(key).create_revision == create_revision]
        delete = self.deletion(key, partial(self._client.txn, compare=compare, success=[Delete(key)]))
        await delete()

    def expect(self, key: bytes, lease_id: int) -> None:
        """A request that creates the key may still be applied."""
        self._has_doubts = True
        if key not in self._watched and not self._has_ended:
            self._watched[key] = anyio.CancelScope()
            self._tasks.start_soon(self._watch, key, lease_id)

    async def _watch(self, key: bytes, lease_id: int) -> None:
        try:
            with self._watched[key]:
                keep_clear = partial(self._keep_clear, key, lease_id)
                await retry_during_outage(self._client.backend, keep_clear, is_transient=is_inconclusive)
        except ApiError as error:
            _warn(key, error)
        finally:
            del self._watched[key]

    async def _keep_clear(self, key: bytes, lease_id: int) -> None:
        while True:
            while key in self._claimed:
                await self._changed.wait()
            page = await read_again(self._client, fresh(Get(key)))
            if key not in self._claimed and not self._has_ended:  # either may have changed during the read
                if page.kvs and page.kvs[0].lease == lease_id:
                    await self.delete(key, page.kvs[0].create_revision)
                await until_put(self._client, key, page.revision + 1)
            await anyio.lowlevel.checkpoint()


def _warn(key: bytes, error: ApiError) -> None:
    LOG.warning("%r cannot be deleted, and may stay until its session ends: %s", key, error)
