"""A session keeps a lease alive during a block, and tells the locks and leaderships on that lease when it is lost.

For example, a program holds two locks in one session, and is then cut off for longer than the TTL. ../leases/leasing.py reports
that the lease has run out. This module marks both claims (inner_claim.py) as lost, which cancels their `cancel_on_loss` blocks.

It owns the tasks that watch the lease and the claims' keys, which end with the block. leftovers.py deletes the keys that no
claim wants. Programs hold a `Session` (session.py), which wraps this.

Invariants: an exception of the body is raised unchanged, never in a group. If the lease is lost, all claims of the
session are lost permanently, even if the session restarts with a new lease. No two claims of one session have the same
key.
Source: etcd client/v3/concurrency/session.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, Protocol

import anyio

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.base_client import BaseClient
from trimaran_client.calls.outage import RETRY_S, retry_during_outage
from trimaran_client.leases.leasing import HeldLease, LeaseLost
from trimaran_client.life.closing import Life, life_of
from trimaran_client.life.holders import Holders, Holding
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.life.tasks import Tasks
from trimaran_client.life.timeouts import shared_deadline
from trimaran_client.locks.leftovers import Leftovers
from trimaran_client.locks.loss import Loss
from trimaran_client.locks.spare_leases import ReusableLease

#: Left out of a claim's error, because its session may not be the program's.
RESTART_HINT = ". It stays lost: call session.restart() to start over"


class SessionLost(LeaseLost):
    """The session's lease is gone or no longer renewed: all its locks, leaderships and keys must be considered lost.

    Call `await session.restart()`, or open another session, to start over.
    """


class Dependent(Holding, Protocol):
    """The part of a claim that its session needs."""

    key: bytes

    def session_lost(self, text: str) -> None: ...


class InnerSession:
    """A session as the recipes see it. `outer` is the program's object for it."""

    #: Those of the loop in which it was opened.
    holders: Holders

    def __init__(self, outer: Any, client: BaseClient, ttl_s: int | timedelta, lease_id: int) -> None:
        self.outer = outer
        self._client = client
        self.orphaned = False
        #: `restart` replaces the lease, the loss and the leftovers.
        self.lease = HeldLease(client.backend, ttl_s, lease_id, revoke=True, existing=lease_id != 0)
        self.loss = Loss(SessionLost, self.expired)
        self.lifetime = Lifetime("session", "client.session(ttl_s=...)")
        self._tasks = Tasks()
        self._restarting: anyio.Lock | None = None
        #: By key. None reserves a key while it is being created.
        self._claims: dict[bytes, Dependent | None] = {}
        self.leftovers = Leftovers(client, self._tasks, self._claims)
        #: The tasks that wait for `start_tasks`; None if tasks start immediately.
        self._unstarted: list[Callable[[], Coroutine[Any, Any, None]]] | None = None

    @property
    def client(self) -> BaseClient:
        """Raises ForkedClient in a forked child, so that the child cannot release its parent's locks."""
        self.lifetime.check_owner()
        return self._client

    @client.setter
    def client(self, client: BaseClient) -> None:
        self._client = client

    # -- opening and closing

    async def open(self) -> None:
        with self.lifetime.opening():
            self.holders = life_of(self._client.backend).holders
            await self.lease.__aenter__()
        self._tasks.start_soon(self._notice, self.lease)

    def open_on(self, lease: ReusableLease, life: Life) -> None:
        """Open it on a spare lease. That needs no event loop, because its tasks wait for `start_tasks`."""
        with self.lifetime.opening():
            self.holders = life.holders
            self.lease = lease
            self._unstarted = [partial(self._notice, lease)]

    def start_tasks(self) -> None:
        tasks = self._unstarted
        self._unstarted = None
        if tasks and self.lifetime.is_open:
            for task in tasks:
                self._tasks.start_soon(task)

    def start_soon(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `task` until the block ends."""
        unstarted = self._unstarted  # read once, because the loop may start the tasks meanwhile
        if unstarted is None:
            self._tasks.start_soon(task)
        else:
            unstarted.append(task)

    async def close(self, error: BaseException | None) -> None:
        """Its block ends with `error`."""
        self.loss.notice()  # a closed session no longer compares its lease with the clock
        self.lifetime.close()
        self.leftovers.end()
        self._lose_claims("session is closed")  # other tasks may still hold them
        try:
            await self._tasks.close()
        finally:
            if not self._pass_lease_on():
                await self.lease.__aexit__(None, error, None)

    async def close_after(self, release: Awaitable[None], error: BaseException | None) -> None:
        """End a block that has this session for one claim: both steps share the client's timeout."""
        with shared_deadline(self.client.backend):
            try:
                await release
            except BaseException as failed:
                error = failed
                raise
            finally:
                await self.close(error)

    def close_directly(self) -> bool:
        """Close it without an event loop. False if it needs `close`."""
        if self._unstarted is None:  # only the loop can end its tasks
            return False
        if not self._pass_lease_on():
            return False
        self.lifetime.close()
        return True

    # -- its lease

    @property
    def lease_id(self) -> int:
        self.retire_lease()  # the caller may attach keys, which must end with this session
        return self.lease.id

    @property
    def can_pass_lease_on(self) -> bool:
        """Whether the lease can be reused once its claims are deleted."""
        is_usable = isinstance(self.lease, ReusableLease) and self.lease.is_usable
        return is_usable and not (self.loss.happened or self.leftovers.may_exist)

    def _pass_lease_on(self) -> bool:
        if self._claims or not self.can_pass_lease_on:
            self.retire_lease()
        if not isinstance(self.lease, ReusableLease):
            return False
        return self.lease.pass_on(self)

    def retire_lease(self) -> None:
        """Have the lease revoked when this session closes. Any thread may call this."""
        if isinstance(self.lease, ReusableLease):
            self.lease.retire()

    async def orphan(self) -> None:
        self.lifetime.check()
        self.orphaned = True
        for claim in self._live_claims():
            self.holders.discard(claim)  # a close need not wait, because it will not delete their keys
        self.leftovers.end()
        self.loss.report(f"session is orphaned: lease {self.lease_id:x} is no longer renewed here")
        self._tasks.start_soon(self._notice_orphan_expiry)
        await self.lease.orphan()

    async def restart(self) -> None:
        self.lifetime.check()
        if self.orphaned:
            raise RuntimeError("the session is orphaned, and another client may use its lease: open another session")
        if self._restarting is None:  # only now, because a session may be made outside its event loop
            self._restarting = anyio.Lock()
        async with self._restarting:
            old = self.lease
            exists = await self._exists(old.id)
            if exists and not self.lost:
                return
            self.lose()
            if exists:  # leases survive a cluster's downtime; the old keys would block the new ones
                with suppress(LeaseNotFound):
                    await self.client.lease_revoke(old.id)
            await old.orphan()
            lease = HeldLease(self.client.backend, old.ttl_s, 0, revoke=True)
            await lease.__aenter__()
            if not self.lifetime.is_open:  # another task has closed the session meanwhile
                await lease.__aexit__(None, None, None)
            self.lifetime.check()
            self.lease = lease
            self.loss = Loss(SessionLost, self.expired)
            self.leftovers = Leftovers(self.client, self._tasks, self._claims)
            self._tasks.start_soon(self._notice, lease)

    async def _exists(self, lease_id: int) -> bool:
        ask = partial(self.client.lease_time_to_live, lease_id)
        found = await retry_during_outage(self.client.backend, ask)
        return found.exists

    # -- its claims

    def reserve(self, key: bytes) -> None:
        """Reserve `key` for one claim of this session. Raises RuntimeError if it is already reserved."""
        self.lifetime.check()
        if key in self._claims:
            raise RuntimeError(
                f"this session already holds or is waiting for {key.decode(errors='backslashreplace')}: "
                "release it first, or use another session"
            )
        self._claims[key] = None

    def add(self, claim: Dependent, watch: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `watch` until the block ends. If the session is lost, `claim` is notified."""
        self.lifetime.check()
        self._claims[claim.key] = claim
        self.start_soon(watch)
        if self.is_lost and not self.orphaned:  # the loss has come while the key was being created
            claim.session_lost(self._gone)

    def has(self, claim: Dependent) -> bool:
        return self._claims.get(claim.key) is claim

    def forget(self, key: bytes) -> None:
        self._claims.pop(key, None)
        self.leftovers.notify()

    def _live_claims(self) -> list[Dependent]:
        return [claim for claim in self._claims.copy().values() if claim is not None]

    # -- its loss

    @property
    def is_lost(self) -> bool:
        return self.loss.happened or (not self.lifetime.is_closed and self.lease.lost)

    @property
    def lost(self) -> bool:
        """Like `is_lost`, for the program: it has then seen the loss, so no block need raise that."""
        if not self.is_lost:
            return False
        self.loss.was_seen = True
        return True

    def check(self) -> None:
        self.loss.check()
        self.lifetime.check()

    def expired(self) -> str | None:
        """The message for the loss of the lease, by the clock at this moment; None if it is not lost."""
        if self.lifetime.is_open and self.lease.lost:
            return self._gone
        return None

    def lose(self, text: str | None = None) -> None:
        """Mark the session as lost: by default, because its lease does not exist."""
        text = text or self._gone
        self.loss.report(text)
        self.leftovers.end()
        self._lose_claims(text)

    @property
    def _gone(self) -> str:
        return (
            f"session is lost: lease {self.lease_id:x} was revoked, expired, or could not be renewed in time "
            f"(an outage, a paused process, or a blocked event loop){RESTART_HINT}"
        )

    def _lose_claims(self, text: str) -> None:
        if self.orphaned and self.lifetime.is_open:  # they last until the TTL has passed
            return
        for claim in self._live_claims():
            claim.session_lost(text)

    async def _notice(self, lease: HeldLease) -> None:
        try:
            await lease.wait_lost()
        except ApiError as error:
            why = f"session is lost: the state of lease {lease.id:x} is unknown ({error})"
        else:
            why = self._gone
        if lease is self.lease:  # not replaced since
            self.lose(why)

    async def _notice_orphan_expiry(self) -> None:
        while (text := self.expired()) is None:  # noqa: ASYNC110  # no task follows a lease that is not renewed
            await anyio.sleep(RETRY_S)
        for claim in self._live_claims():
            claim.session_lost(text)
