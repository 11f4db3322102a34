"""Takes the first value of a queue: a transaction deletes its key if it is unchanged.

Invariants: a value is returned only by the call whose transaction deleted it. If that call is interrupted before it can
return, the value goes back: in a plain queue, to the end.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, DeadlineExceeded
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.outage import RETRY_S, is_inconclusive, until_known
from trimaran_client.data.requests import Compare, Delete, Get, Key, Put, SortBy, prefix_bounds
from trimaran_client.data.values import KeyValue, RangePage
from trimaran_client.life.detached import check_not_abandoned, clean_up, detached, start_clean_up, undo_if_missed
from trimaran_client.life.timeouts import GRACE_S, CallTimeout, WaitOver, left_s, one_call
from trimaran_client.locks.deadline import responding_within, wait_end
from trimaran_client.locks.waiting import read_again, until_put_under
from trimaran_client.process.log_relay import LOG
from trimaran_client.queues.idle_line import IdleLine, IdlePlace
from trimaran_client.queues.oldest import Read, read_oldest


class QueueEmpty(Exception):
    """No value arrived within the timeout, and none was taken."""


class QueueBlocked(Exception):
    """The next key under the queue's name was not written by such a queue. It stays, and blocks the values behind it."""


class _QueueUnread(QueueEmpty, DeadlineExceeded):
    """The timeout passed before the queue could be read."""


class QueuedValues:
    """The keys under `prefix`, sorted `by`. `layout` matches what follows the prefix in the queue's own keys."""

    def __init__(self, client: BaseClient, prefix: bytes, by: SortBy, layout: re.Pattern[bytes]) -> None:
        self._client = client
        self._prefix = prefix
        self._layout = layout
        self._first = Get(*prefix_bounds(prefix), limit=1, sort_by=by)
        # Not under the prefix, where Go's consumers would take its keys for values.
        self._idle_line = IdleLine(client, b"__" + prefix + b".idle/")

    async def take(self, timeout_s: float | None) -> KeyValue:
        """See `Queue.dequeue`."""
        name = self._prefix.decode(errors="backslashreplace")
        is_deleting = False
        ends_at = wait_end(timeout_s)
        place = IdlePlace(self._idle_line, ends_at)
        try:
            with (
                responding_within(self._client.backend, timeout_s, f"nothing was taken from {name}"),
                suppress(WaitOver),
            ):
                page = await self._read_first(self._client.request)
                while True:
                    if page.kvs:
                        self._check_own(page.kvs[0].key)
                        await place.leave()
                        is_deleting = True
                        if await self._delete(page.kvs[0]):
                            undo_if_missed(partial(self.put_back, page.kvs[0]))
                            return page.kvs[0]
                        is_deleting = False
                        if timeout_s is not None and left_s() <= GRACE_S:  # other consumers took every value so far
                            break
                    else:
                        await place.line_up(page.revision)
                        await until_put_under(self._client, self._prefix, page.revision + 1, ends_at)
                        place.wake_ups += 1
                        await place.rest()
                    page = await self._read_first(partial(read_again, self._client))
        except CallTimeout as error:
            if is_deleting or timeout_s is None:  # QueueEmpty would promise that nothing was taken
                raise
            raise _QueueUnread(error.text) from error
        finally:
            place.abandon()
        raise QueueEmpty(f"nothing was added to {name} within {timeout_s:g} s")

    def _check_own(self, key: bytes) -> None:
        """Skipping such a key instead would make each call read past it."""
        if not self._layout.fullmatch(key, len(self._prefix)):
            raise QueueBlocked(
                f"the queue {self._prefix[:-1]!r} did not write {key!r}, and so does not take it: rename the queue, or "
                "move that key"
            )

    async def _read_first(self, read: Read) -> RangePage:
        if self._first.sort_by == "mod_revision":  # a plain queue, which the server would have to sort
            return await read_oldest(self._client, self._prefix, read)
        return await read(self._first)

    async def put_back(self, kv: KeyValue) -> None:
        """Undo `take`, even if cancelled."""
        await clean_up(self._client.backend, f"putting {kv.key!r} back", partial(self._restore, kv))

    async def _delete(self, kv: KeyValue) -> bool:
        backend = self._client.backend
        is_running = False

        async def delete() -> bool:
            nonlocal is_running
            check_not_abandoned()
            is_running = True
            try:
                result = await self._client.txn(compare=[_unchanged(kv)], success=[Delete(kv.key)])
            except ApiError as error:
                if not error.retry_safe:
                    start_clean_up(backend, partial(self._protect_or_warn, kv))
                raise
            finally:
                is_running = False
            return result.succeeded

        async def undo(was_deleted: bool) -> None:
            if was_deleted:
                await self._restore(kv)

        await anyio.lowlevel.checkpoint_if_cancelled()
        try:
            with one_call(backend, "dequeue"):
                return await detached(backend, delete, undo, hand_over=True)
        finally:
            if is_running:  # its member may stay paused until the client has closed
                start_clean_up(backend, partial(self._protect, kv))

    async def _protect(self, kv: KeyValue) -> bool:
        """Change the key's revision, so that its deletion fails if it is still to come. Returns whether the key exists."""
        touch = Put(kv.key, keep_value=True, keep_lease=True)
        send = partial(self._client.txn, compare=[_unchanged(kv)], success=[touch], failure=[Get(kv.key)])
        result = await until_known(self._client.backend, send, lambda _: True)
        return bool(result or result.results[0])

    async def _protect_or_warn(self, kv: KeyValue) -> None:
        if not await self._protect(kv):
            LOG.warning("%r may have left its queue through a request that got no response", kv.key)

    async def _restore(self, kv: KeyValue) -> None:
        """A put that may have been applied is not repeated, because another consumer may have taken its value since."""
        key = kv.key
        if self._first.sort_by == "key" and not _is_renamed(kv.key):  # a producer may reuse its number
            key = _before(key)
        while True:
            try:
                result = await self._client.txn(compare=[Key(key).missing], success=[Put(key, kv.value, kv.lease)])
            except ApiError as error:
                if not (error.retry_safe and is_inconclusive(self._client.backend, error)):
                    LOG.warning("%r was taken from its queue, and may not be back: %s", kv.key, error)
                    return
                await anyio.sleep(RETRY_S)
            else:
                if result.succeeded:
                    return
                key = _before(key)  # that name is taken


def _unchanged(kv: KeyValue) -> Compare:
    return Key(kv.key).mod_revision == kv.mod_revision


def _is_renamed(key: bytes) -> bool:
    return key.rpartition(b"/")[2].startswith(b"+")


def _before(key: bytes) -> bytes:
    """A name that no producer chooses. It sorts first within its priority, and still ends with a valid number.

    Producers reuse the numbers of a priority that has become empty, and Go's do not check whether the key exists.
    """
    head, _, number = key.rpartition(b"/")
    return b"%s/+%s" % (head, number.replace(b"+", b"0"))
