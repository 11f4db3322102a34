"""A session keeps a lease alive during a block, and tells the locks and leaderships on that lease when it is lost.

For example, a program holds two locks in one session, and is then cut off for longer than the TTL. leasing.py reports that
the lease has run out, and this module marks both claims (claim.py) as lost, which cancels their `cancel_on_loss` blocks.

It owns the tasks that watch the lease and the claims' keys, which end with the block. leftovers.py deletes the keys that no
claim wants.

Invariants: an exception of the body is raised unchanged, never in a group. If the lease is lost, all claims of the
session are lost permanently, even if the session restarts with a new lease. No two claims of one session have the same
key.
Source: etcd client/v3/concurrency/session.go (behaviour).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, suppress
from datetime import timedelta
from functools import cached_property, partial
from types import TracebackType
from typing import Any, Protocol, Self

import anyio

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.base_client import BaseClient
from trimaran_client.closing import Life, life_of
from trimaran_client.holders import Holders, Holding
from trimaran_client.kinds import check_async
from trimaran_client.leasing import HeldLease, LeaseLost
from trimaran_client.lifetime import Lifetime
from trimaran_client.locks.leftovers import Leftovers
from trimaran_client.locks.loss import Loss
from trimaran_client.locks.spare_leases import ReusableLease
from trimaran_client.named import Named
from trimaran_client.outage import RETRY_S, retry_during_outage
from trimaran_client.tasks import Tasks
from trimaran_client.timeouts import shared_deadline

#: etcd's default for a session.
TTL_S = 60
#: Left out of a claim's error, because its session may not be the program's.
RESTART_HINT = ". It stays lost: call session.restart() to start over"


class SessionLost(LeaseLost):
    """The session's lease is gone or no longer renewed: all its locks, leaderships and keys must be considered lost.

    Call `await session.restart()`, or open another session, to start over.
    """


class Dependent(Holding, Protocol):
    """The part of a Claim that its session needs."""

    key: bytes

    def session_lost(self, text: str) -> None: ...


class BaseSession(Named):
    """The part of `Session` that locks and elections are built from."""

    #: Those of the loop in which it was opened.
    _holders: Holders

    def __init__(self, client: BaseClient, *, ttl_s: int | timedelta = TTL_S, lease_id: int = 0) -> None:
        check_async(client)
        self._client = client
        self.orphaned = False
        self._lease = HeldLease(client.backend, ttl_s, lease_id, revoke=True, existing=lease_id != 0)
        self._loss = Loss(SessionLost, self.expired)
        self._tasks = Tasks()
        self._lifetime = Lifetime("session", "client.session(ttl_s=...)")
        self._claims: dict[bytes, Dependent | None] = {}
        self.leftovers = Leftovers(client, self._tasks, self._claims)
        #: The tasks that wait for `_start_tasks`; None if tasks start immediately.
        self._unstarted: list[Callable[[], Coroutine[Any, Any, None]]] | None = None

    def _shown_name(self) -> str | None:
        return self._lease._shown_name()

    @cached_property
    def _restarting(self) -> anyio.Lock:
        return anyio.Lock()

    async def __aenter__(self) -> Self:
        with self._lifetime.opening():
            self._holders = life_of(self._client.backend).holders
            await self._lease.__aenter__()
        self._tasks.start_soon(self._notice, self._lease)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._loss.notice()
        self._lifetime.close()
        self.leftovers.end()
        self._lose_claims("session is closed")  # other tasks may still hold them
        try:
            await self._tasks.close()
        finally:
            if not self._pass_lease_on():
                await self._lease.__aexit__(kind, error, trace)

    @property
    def client(self) -> BaseClient:
        """The session's client. Raises ForkedClient in a forked child, so that the child cannot release its parent's locks."""
        self._lifetime.check_owner()
        return self._client

    @client.setter
    def client(self, client: BaseClient) -> None:
        self._client = client

    @property
    def lease_id(self) -> int:
        """The ID to pass as `lease` for a key that should end with the session."""
        self._retire_lease()  # the caller may attach keys, which must end with this session
        return self._lease.id

    @property
    def ttl_s(self) -> int:
        return self._lease.ttl_s

    @property
    def lost(self) -> bool:
        """Whether the lease is gone, was not renewed within its TTL, or was orphaned."""
        if is_lost := self._is_lost:
            self._loss.was_seen = True
        return is_lost

    @property
    def _is_lost(self) -> bool:
        """Like `lost`, for the recipes: the program has not seen it."""
        return self._loss.happened or (not self._lifetime.is_closed and self._lease.lost)

    async def wait_lost(self) -> None:
        """Wait until the session is lost."""
        if not self._loss.happened:
            self._lifetime.check()
        await self._loss.wait(self._holders.until_closing)

    def check(self) -> None:
        """Raise SessionLost if the session is lost."""
        self._loss.check()
        self._lifetime.check()

    def cancel_on_loss(self) -> AbstractContextManager[anyio.CancelScope]:
        """`with session.cancel_on_loss():` cancels the block if the session is lost, and then raises SessionLost.

        Works like `asyncio.timeout` or `trio.fail_after`. Requests that the block has already sent may still take effect: if
        they must not, compare a key of the session (`lock.held`) in the transaction.
        """
        if not self._loss.happened:
            self._lifetime.check()
        return self._loss.cancelling()

    async def orphan(self) -> None:
        """Stop renewing the lease, and keep it and its keys at the end of the block.

        For a successor that uses `lease_id` before the TTL expires. The session then counts as lost. Its locks and
        leaderships do so when the TTL has passed, and exiting their blocks keeps their keys.
        """
        self._lifetime.check()
        self.orphaned = True
        for claim in filter(None, self._claims.copy().values()):
            self._holders.discard(claim)
        self.leftovers.end()
        self._loss.report(f"session is orphaned: lease {self.lease_id:x} is no longer renewed here")
        self._tasks.start_soon(self._notice_orphan_expiry)
        await self._lease.orphan()

    async def _notice_orphan_expiry(self) -> None:
        while (text := self.expired()) is None:  # noqa: ASYNC110  # no task follows a lease that is not renewed
            await anyio.sleep(RETRY_S)
        for claim in filter(None, self._claims.values()):
            claim.session_lost(text)

    async def restart(self) -> None:
        """Start over after a loss, with a new lease of the same TTL. Does nothing if the lease exists and is renewed.

        >>> with store.session() as session:
        ...     store.lease_revoke(session.lease_id)  # as after a long outage
        ...     session.restart()
        ...     session.lost
        False

        Waits until the cluster responds. `lease_id` changes, and the new lease has no keys: acquire locks,
        campaign and put keys again. Raises ApiError if no lease is granted, or if the result is unknown.
        """
        self._lifetime.check()
        if self.orphaned:
            raise RuntimeError("the session is orphaned, and another client may use its lease: open another session")
        async with self._restarting:
            lost = self._lease
            exists = await self._exists(lost.id)
            if exists and not self.lost:
                return
            self._lose(self._gone)
            if exists:  # leases survive a cluster's downtime; the old keys would block the new ones
                with suppress(LeaseNotFound):
                    await self.client.lease_revoke(lost.id)
            await lost.orphan()
            lease = HeldLease(self.client.backend, lost.ttl_s, 0, revoke=True)
            await lease.__aenter__()
            if not self._lifetime.is_open:  # another task has closed the session meanwhile
                await lease.__aexit__(None, None, None)
            self._lifetime.check()
            self._lease, self._loss = lease, Loss(SessionLost, self.expired)
            self.leftovers = Leftovers(self.client, self._tasks, self._claims)
            self._tasks.start_soon(self._notice, lease)

    async def _exists(self, lease_id: int) -> bool:
        ask = partial(self.client.lease_time_to_live, lease_id)
        return (await retry_during_outage(self.client.backend, ask)).exists

    # -- for the other recipes

    def _open_on(self, lease: ReusableLease, life: Life) -> None:
        """Open it on a spare lease. That needs no event loop, because its tasks wait for `_start_tasks`."""
        with self._lifetime.opening():
            self._holders = life.holders
            self._lease, self._unstarted = lease, [partial(self._notice, lease)]

    def _start_tasks(self) -> None:
        tasks, self._unstarted = self._unstarted, None
        for task in tasks if tasks and self._lifetime.is_open else ():
            self._tasks.start_soon(task)

    def _close_directly(self) -> bool:
        """Close it without an event loop. False if it needs `__aexit__`."""
        if is_closed := self._unstarted is not None and self._pass_lease_on():
            self._lifetime.close()
        return is_closed

    @property
    def _can_pass_lease_on(self) -> bool:
        """Whether the lease can be reused once its claims are deleted."""
        is_usable = isinstance(self._lease, ReusableLease) and self._lease.is_usable
        return is_usable and not (self._loss.happened or self.leftovers.may_exist)

    def _pass_lease_on(self) -> bool:
        if self._claims or not self._can_pass_lease_on:
            self._retire_lease()
        return isinstance(self._lease, ReusableLease) and self._lease.pass_on(self)

    def _retire_lease(self) -> None:
        """Have the lease revoked when this session closes. Any thread may call this."""
        if isinstance(self._lease, ReusableLease):
            self._lease.retire()

    @property
    def ends_at(self) -> float:
        """When it is lost without another renewal, by `lease_expiry.now`."""
        return self._lease.ends_at

    def reserve(self, key: bytes) -> None:
        """Reserve `key` for one claim of this session. Raises RuntimeError if it is already reserved."""
        self._lifetime.check()
        if key in self._claims:
            raise RuntimeError(
                f"this session already holds or is waiting for {key.decode(errors='backslashreplace')}: "
                "release it first, or use another session"
            )
        self._claims[key] = None

    def add(self, claim: Dependent, watch: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `watch` until the block ends. If the session is lost, `claim` is notified."""
        self._lifetime.check()
        self._claims[claim.key] = claim
        (self._tasks.start_soon if (unstarted := self._unstarted) is None else unstarted.append)(watch)
        if self._is_lost and not self.orphaned:
            claim.session_lost(self._gone)

    def forget(self, key: bytes) -> None:
        self._claims.pop(key, None)
        self.leftovers.notify()

    async def close_after(self, release: Awaitable[None], error: BaseException | None) -> None:
        """End a block that has this session for one claim: both steps share the client's timeout."""
        with shared_deadline(self.client.backend):
            try:
                await release
            except BaseException as failed:
                error = failed
                raise
            finally:
                await self.__aexit__(type(error) if error else None, error, None)

    def expired(self) -> str | None:
        """The message for the loss of the lease, by the clock at this moment; None if it is not lost."""
        return self._gone if self._lifetime.is_open and self._lease.lost else None

    def lose(self) -> None:
        """Mark the session as lost, because a server's response shows that the lease does not exist."""
        self._lose(self._gone)

    @property
    def _gone(self) -> str:
        return (
            f"session is lost: lease {self.lease_id:x} was revoked, expired, or could not be renewed in time "
            f"(an outage, a paused process, or a blocked event loop){RESTART_HINT}"
        )

    def _lose(self, text: str) -> None:
        self._loss.report(text)
        self.leftovers.end()
        self._lose_claims(text)

    def _lose_claims(self, text: str) -> None:
        if not (self.orphaned and self._lifetime.is_open):
            for claim in filter(None, self._claims.copy().values()):
                claim.session_lost(text)

    async def _notice(self, lease: HeldLease) -> None:
        try:
            await lease.wait_lost()
        except ApiError as error:
            why = f"session is lost: the state of lease {lease.id:x} is unknown ({error})"
        else:
            why = self._gone
        if lease is self._lease:  # not replaced since
            self._lose(why)


class SessionClient(BaseClient):
    """A client for recipes that open sessions of their own."""

    @abstractmethod
    def session(self, *, ttl_s: int | timedelta = TTL_S) -> BaseSession: ...
