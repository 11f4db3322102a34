"""Atomic counters: a key whose value is a decimal number, changed by compare-and-set.

Every failed comparison is a log entry, so clients that simply retry write a quadratic number of them. Here, the
concurrent calls of one client share a transaction, and a client that has lost a race waits for a random time, which
doubles with each loss, before it reads the key again.

Invariants: each call is applied at most once. Calls that share a transaction get the values that they would get
if they ran in turn.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Final

import anyio
import anyio.lowlevel

from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Key, Put, Txn, replacement
from trimaran_client.data.values import KeyValue
from trimaran_client.keys.expiring import ExpiringPuts, checked_ttl
from trimaran_client.keys.expiring_rpc import ExpiringPut
from trimaran_client.life.closed import ClientClosed, running_loop
from trimaran_client.life.tasks import Tasks
from trimaran_client.process.system import SYSTEM

_BACKOFF_S_MAX: Final = 2.0
#: Each lost race multiplies the longest wait by this. It starts from the duration of the attempt.
_BACKOFF_FACTOR: Final = 2
#: How many counters a client remembers.
_KEYS_MAX: Final = 1024


@dataclass(eq=False, slots=True)
class _Increment:
    by: int
    ttl_s: int | None
    outcome: int | Exception = 0
    done: anyio.Event = field(default_factory=anyio.Event)

    def end(self, outcome: int | Exception) -> None:
        self.outcome = outcome
        self.done.set()


class Counters:
    """The increments of one client that have not ended. A task for each busy key writes them."""

    def __init__(self, backend: Backend, expiring: ExpiringPuts) -> None:
        self._expiring = expiring
        self._backend = backend
        self._tasks = Tasks()
        #: By key and event loop, in order of arrival.
        self._waiting: dict[Hashable, dict[_Increment, None]] = {}

    async def increment(self, key: bytes, by: int, ttl_s: int | timedelta | None) -> int:
        _check_step(by)
        ttl_s = None if ttl_s is None else checked_ttl(ttl_s)
        await anyio.lowlevel.checkpoint_if_cancelled()
        increment, slot = _Increment(by, ttl_s), (key, running_loop())
        if slot not in self._waiting:
            self._tasks.start_soon(self._write_all, key, slot)
        waiting = self._waiting.setdefault(slot, {})
        waiting[increment] = None
        try:
            await increment.done.wait()
        finally:
            waiting.pop(increment, None)
        if isinstance(increment.outcome, Exception):
            raise increment.outcome
        return increment.outcome

    async def _write_all(self, key: bytes, slot: Hashable) -> None:
        waiting, backoff_s = self._waiting[slot], 0.0
        try:
            while waiting:
                began = anyio.current_time()
                if await self._attempt(key, waiting):
                    backoff_s = 0.0
                else:
                    backoff_s = min(_BACKOFF_FACTOR * max(backoff_s, anyio.current_time() - began), _BACKOFF_S_MAX)
                    await anyio.sleep(SYSTEM.random.uniform(0, backoff_s))
        finally:
            for each in self._waiting.pop(slot):  # the loop is ending
                each.end(ClientClosed())

    async def _attempt(self, key: bytes, waiting: dict[_Increment, None]) -> bool:
        """End the waiting increments, and remove them. False if another client has changed the key first."""
        batch = list(waiting)
        try:
            kv = await self._backend.get(key)
            value, batch = _number(kv), list(waiting)
            if kv is None and batch and batch[0].ttl_s is not None:
                del batch[1:]  # the other calls need no lease, so they must not fail if it is refused
            total = value + sum(each.by for each in batch)
            if batch and not await self._write(key, kv, total, batch[0].ttl_s):
                return False
        except Exception as error:  # raised in the callers' tasks
            outcomes: list[int | Exception] = [error] * len(batch)
        else:
            outcomes = [value := value + each.by for each in batch]
        for each, outcome in zip(batch, outcomes, strict=True):
            waiting.pop(each, None)
            each.end(outcome)
        return True

    async def _write(self, key: bytes, read: KeyValue | None, total: int, ttl_s: int | None) -> bool:
        if read is None and ttl_s is not None:
            return await _create(self._expiring, key, total, ttl_s)
        return (await self._backend.txn(replacement(key, read, b"%d" % total))).succeeded


class UncontendedCounters:
    """Increments that need no task. Any thread may use it.

    If no one else wrote a counter between two increments, later ones skip the read until a comparison fails.
    """

    def __init__(self) -> None:
        #: What the last increment has written, and whether no other write came before it.
        self._last: dict[bytes, tuple[KeyValue, bool]] = {}

    async def try_to_increment(
        self, backend: Callable[[], Backend], key: bytes, by: int, ttl_s: int | timedelta | None
    ) -> int | None:
        """One attempt. None if another call has changed the key first. Raises NeedsLoop.

        `backend` returns one with the remaining time.
        """
        _check_step(by)
        ttl_s = None if ttl_s is None else checked_ttl(ttl_s)
        last, is_only_writer = self._last.pop(key, (None, False))
        kv = last if is_only_writer else await backend().get(key)
        value = _number(kv) + by
        if kv is None and ttl_s is not None:
            return value if await _create(ExpiringPuts(backend()), key, value, ttl_s) else None
        # By value, because a remembered revision can have another value after a restore.
        unchanged = Key(key).missing if kv is None else Key(key).value == kv.value
        request = Txn((unchanged,), (Put(key, b"%d" % value, keep_lease=kv is not None),))
        if not (result := await backend().txn(request)):
            return None
        if len(self._last) >= _KEYS_MAX:
            self._last.clear()
        is_only_writer = kv is not None and last is not None and kv.mod_revision == last.mod_revision
        self._last[key] = (KeyValue(key, b"%d" % value, mod_revision=result.revision), is_only_writer)
        return value


async def _create(expiring: ExpiringPuts, key: bytes, value: int, ttl_s: int) -> bool:
    _, is_written = await expiring.put(ExpiringPut(Put(key, b"%d" % value), ttl_s, if_missing=True))
    return is_written


def _check_step(by: object) -> None:
    if not isinstance(by, int):
        raise TypeError(f"a counter is incremented by an int, not by {type(by).__name__}")


def _number(kv: KeyValue | None) -> int:
    if kv is None:
        return 0
    try:
        return int(kv.value)
    except ValueError:
        raise ValueError(f"key {kv.key!r} is not a counter: its value is not a decimal integer") from None
