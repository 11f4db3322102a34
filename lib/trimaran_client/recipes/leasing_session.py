"""The lease of a leasing client: created, and replaced when it is lost.

Also deletes leasing keys that are released. Owns the client's lease, the watch for revocations of leasing keys, and the
time until which reads may be served from owned keys. Knows owned keys by name and revision only.

Invariants: no key is owned before the session's watch is active, or after the session has ended. The session is valid
for nine tenths of the TTL from when a renewal was sent; the server's lease lasts longer, because it counts from when
the renewal arrived. So a paused process sees that the session has expired, even if its tasks could not run.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from itertools import islice

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.calls.outage import RETRY_S
from trimaran_client.calls.watching import Watch
from trimaran_client.client import Client
from trimaran_client.data.batching import Batcher
from trimaran_client.data.requests import Delete, Key, Txn
from trimaran_client.data.values import EventKind
from trimaran_client.leases import lease_expiry
from trimaran_client.leases.leasing import HeldLease, expiry_of
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.life.notifier import Notifier
from trimaran_client.life.tasks import Tasks
from trimaran_client.recipes.leasing_owned import OwnedKeys

#: The value that asks the owner of a leasing key to release it; the same as in etcd's clients.
REVOKE = b"REVOKE"
#: How long a revoked key is not acquired again, because the other client may write more. Same as in etcd's clients.
BACKOFF_S = 2.0
#: How many of its leases a client recognises. The keys of an older one are treated like another client's.
_LEASES_MAX = 64
#: The number of leasing keys deleted in one transaction; a server allows 128 operations.
GIVE_UP_MAX = 64
#: The fraction of the TTL during which owned keys may be served locally. The rest allows for clock drift,
#: and for a server that counts a lease's time in heartbeats, and so may end it early by one.
_OWNING_PER_TTL = 0.9


class LeasingSession:
    def __init__(self, client: Client, prefix: bytes, owned: OwnedKeys, ttl_s: int) -> None:
        self._client = client
        self._prefix = prefix
        self._owned = owned
        self.ttl_s = ttl_s
        self._background = Tasks()
        self.lifetime = Lifetime("leasing client", "leasing(client, prefix)")
        self._lease: HeldLease | None = None
        self._leases: deque[int] = deque(maxlen=_LEASES_MAX)
        self._scope: anyio.CancelScope | None = None
        self._changed = Notifier()
        self._failure: ApiError | None = None
        self._to_give_up: dict[bytes, int] = {}
        self._batcher: Batcher[tuple[bytes, int]] = Batcher(lambda item: 2 * len(prefix + item[0]), GIVE_UP_MAX)
        self._wanted = Notifier()
        self._not_before: dict[bytes, float] = {}
        self._generation = 0

    async def open(self) -> None:
        """Returns when there is a session. Raises the ApiError of the first attempt."""
        self._background, self._failure = Tasks(), None
        try:
            self._background.start_soon(self._run)
            while self._lease is None:
                if self._failure is not None:
                    raise self._failure
                await self._changed.wait()
        except BaseException:
            await self._background.close()
            raise

    async def close(self) -> None:
        """Release all keys, and revoke the lease."""
        await self._background.close()

    @property
    def lease_id(self) -> int:
        """0 if there is no session."""
        return self._owned.session

    @property
    def valid(self) -> bool:
        """Whether owned keys may be served locally."""
        lease = self._lease
        if lease is None or lease.lost or self._generation != self._client.backend.generation:
            return False
        return lease_expiry.now() < expiry_of(lease) - lease.ttl_s * (1 - _OWNING_PER_TTL)

    def is_own(self, lease_id: int) -> bool:
        return lease_id in self._leases

    def may_acquire(self, key: bytes) -> bool:
        return self.valid and self._not_before.get(key, 0.0) <= anyio.current_time()

    def back_off(self, key: bytes) -> None:
        now = anyio.current_time()
        self._not_before.pop(key, None)
        self._not_before[key] = now + BACKOFF_S
        # The oldest entries are first. Expired ones are removed, so that it has only the entries of the last 2 s.
        while (first := next(iter(self._not_before))) != key and self._not_before[first] <= now:
            del self._not_before[first]

    def abandon(self) -> None:
        """The lease or the watch no longer exists: release all keys, and start a new session."""
        self._end()
        if self._scope is not None:
            self._scope.cancel()

    def give_up(self, key: bytes, revision: int) -> None:
        """Delete the leasing key in the background, if it was created at `revision` or before."""
        self._to_give_up[key] = max(revision, self._to_give_up.get(key, 0))
        self._wanted.send()

    # -- starting and replacing sessions

    async def _run(self) -> None:
        while True:
            try:
                await self._session()
            except ApiError as error:
                self._failure = error
                self._changed.send()
            await anyio.sleep(RETRY_S)

    async def _session(self) -> None:
        """Runs until the session is lost. Raises ApiError if it could not start, or its lease could not be revoked."""
        async with self._client.lease(self.ttl_s) as lease:
            self._leases.append(lease.id)
            try:
                with anyio.CancelScope() as self._scope:
                    async with self._client.watch_prefix(self._prefix) as watch, Tasks(self._scope) as tasks:
                        self._lease, self._failure = lease, None
                        if self._generation != self._client.backend.generation:
                            # With its old revision, a deletion could hit another client's leasing key.
                            self._generation, self._to_give_up = self._client.backend.generation, {}
                        self._owned.begin_session(lease.id)
                        self._changed.send()
                        tasks.start_soon(self._handle_events, watch)
                        tasks.start_soon(self._give_up_all)
                        with suppress(ApiError):  # the node is gone
                            await lease.wait_lost()
            finally:
                self._end()

    def _end(self) -> None:
        self._lease = None
        self._owned.end_session()

    async def _handle_events(self, watch: Watch) -> None:
        """Handle revocations and deletions.

        The session ends with the watch, because later revocations would be missed.
        """
        with suppress(ApiError):
            async for event in watch:
                key = event.kv.key[len(self._prefix) :]
                if event.kind is EventKind.DELETE:
                    self._owned.lose(key, event.revision)
                elif event.kv.value == REVOKE and self.is_own(event.kv.lease):
                    self._owned.lose(key, event.revision)
                    self.back_off(key)
                    self.give_up(key, event.revision)
        self.abandon()

    async def _give_up_all(self) -> None:
        """Delete these keys, but not newer leasing keys with the same name."""
        while True:
            while not self._to_give_up:
                await self._wanted.wait()
            some = list(islice(self._to_give_up.items(), GIVE_UP_MAX))
            try:
                some, _ = await self._batcher.send_first(some, self._delete)
            except ApiError:
                await anyio.sleep(RETRY_S)
                continue
            for key, revision in some:
                if self._to_give_up[key] == revision:
                    del self._to_give_up[key]

    def _giving_up(self, key: bytes, revision: int) -> Txn:
        leasing_key = self._prefix + key
        return Txn((Key(leasing_key).create_revision < revision + 1,), (Delete(leasing_key),))

    async def give_up_now(self, keys: dict[bytes, int]) -> None:
        """Like `give_up`, but waits until it is done. Raises ApiError."""
        items = list(keys.items())
        while items:
            some, _ = await self._batcher.send_first(items, self._delete)
            del items[: len(some)]

    async def _delete(self, some: list[tuple[bytes, int]]) -> None:
        await self._client.txn(success=[self._giving_up(key, revision) for key, revision in some])
