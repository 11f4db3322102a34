"""The base of one `with` block of `client.lock` or of a work queue's `take`: a claim, on a lease that has no other user.

That private lease makes cleaning up simple. Suppose that a request to create the claim's key times out, and the server applies
it later. Revoking the lease deletes the key if it exists, and makes the late request fail if it does not. So the caller sends
its requests itself, without a background task, and an interruption only has to close the session.

On a spare lease (spare_leases.py), the usual case needs no event loop, so a thread runs the methods that end in `_directly`
itself (../blocking/direct_locks.py). If the lock turns out to be taken, or the request fails, `__aenter__` and `__aexit__` continue
from any state in which those methods leave the claim.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Generic, TypeVar

from trimaran_client.calls.backend import Backend
from trimaran_client.leases import lease_expiry
from trimaran_client.life.closing import Life, life_of
from trimaran_client.locks.claim_request import NO_ATTEMPT
from trimaran_client.locks.inner_session import InnerSession
from trimaran_client.locks.session import SessionClient, inner_session
from trimaran_client.locks.spare_leases import UNWATCHED_S, ReusableLease, spare_lease

T = TypeVar("T")


class ClaimBlock(AbstractAsyncContextManager[T], Generic[T]):
    #: What a thread has tried before `__aenter__` or `__aexit__`.
    attempt = NO_ATTEMPT
    session: InnerSession | None = None
    #: The session's lease, if an earlier block has passed that on.
    spare: ReusableLease | None = None

    def __init__(self, client: SessionClient, ttl_s: int, timeout_s: float | None) -> None:
        self.client = client
        self.timeout_s = timeout_s
        self._ttl_s = ttl_s

    @abstractmethod
    async def enter_directly(self, session: InnerSession, backend: Backend) -> T | None:
        """Try once, after `borrow_lease`. Returns the block's value if the claim is held."""

    @abstractmethod
    async def exit_directly(self, backend: Backend) -> bool:
        """Try once to end a block without an exception. Returns whether only its session is left to close."""

    def borrow_lease(self, life: Life) -> InnerSession | None:
        """Open a session on a spare lease of that event loop, if there is one."""
        while lease := spare_lease(self.client.backend, self._ttl_s, life):
            session = self._new_session()
            session.open_on(lease, life)
            # Record both before taking the lease, so that no interruption can lose it.
            self.spare = lease
            self.session = session
            if lease.take(session):  # another thread, or its keeper, may have been faster
                return session
        self.spare = None
        self.session = None
        return None

    async def open_session(self, *, may_borrow: bool = True) -> InnerSession:
        if self.session is not None:  # a thread has opened it
            return self.session
        if may_borrow:
            borrowed = self.borrow_lease(life_of(self.client.backend))
            if borrowed is not None:
                return borrowed
        session = self._new_session()
        lease = ReusableLease(self.client.backend, self._ttl_s)
        session.lease = lease
        lease.take(session)
        await session.open()
        self.spare = None
        self.session = session
        return session

    def _new_session(self) -> InnerSession:
        return inner_session(self.client.session(ttl_s=self._ttl_s))

    def watch_later(self, in_loop: Callable[[Callable[[], None]], None]) -> None:
        """Have the session's tasks started if the block lasts. `in_loop` calls a function in the client's event loop."""
        lease = self.spare
        session = self.session
        if lease is None or session is None:  # a session on a new lease has started its tasks
            return
        lease.keeper.unwatched[session.start_tasks] = lease_expiry.now() + UNWATCHED_S
        if not lease.is_usable:  # its keeper may have ended
            self.cancel_watch()
            in_loop(session.start_tasks)
        elif not lease.keeper.is_polling:
            in_loop(lease.keeper.wake)

    def cancel_watch(self) -> bool:
        """Undo `watch_later`. False if it is too late."""
        lease = self.spare
        session = self.session
        if lease is None or session is None:
            return False
        due_at = lease.keeper.unwatched.pop(session.start_tasks, None)
        return due_at is not None
