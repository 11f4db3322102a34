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

from trimaran_client import lease_expiry
from trimaran_client.backend import Backend
from trimaran_client.closing import Life, life_of
from trimaran_client.locks.claim_request import NO_ATTEMPT
from trimaran_client.locks.session import BaseSession, SessionClient
from trimaran_client.locks.spare_leases import UNWATCHED_S, ReusableLease, spare_lease

T = TypeVar("T")


class ClaimBlock(AbstractAsyncContextManager[T], Generic[T]):
    #: What a thread has tried before `__aenter__` or `__aexit__`.
    attempt = NO_ATTEMPT
    session: BaseSession | None = None
    _spare: ReusableLease | None = None

    def __init__(self, client: SessionClient, ttl_s: int, timeout_s: float | None) -> None:
        self.client, self._ttl_s, self.timeout_s = client, ttl_s, timeout_s

    @abstractmethod
    async def enter_directly(self, session: BaseSession, backend: Backend) -> T | None:
        """Try once, after `borrow_lease`. Returns the block's value if the claim is held."""

    @abstractmethod
    async def exit_directly(self, backend: Backend) -> bool:
        """Try once to end a block without an exception. Returns whether only its session is left to close."""

    def borrow_lease(self, life: Life) -> BaseSession | None:
        """Open a session on a spare lease of that event loop, if there is one."""
        while lease := spare_lease(self.client.backend, self._ttl_s, life):
            (session := self.client.session(ttl_s=self._ttl_s))._open_on(lease, life)
            self._spare, self.session = lease, session  # first, so that no interruption can lose the lease
            if lease.take(session):
                return session
        self._spare = self.session = None
        return None

    async def _open_session(self, *, may_borrow: bool = True) -> BaseSession:
        if session := self.session or (may_borrow and self.borrow_lease(life_of(self.client.backend))):
            return session
        session = self.client.session(ttl_s=self._ttl_s)
        session._lease = lease = ReusableLease(self.client.backend, self._ttl_s)
        lease.take(session)
        self._spare, self.session = None, await session.__aenter__()
        return session

    def watch_later(self, in_loop: Callable[[Callable[[], None]], None]) -> None:
        """Have the session's tasks started if the block lasts. `in_loop` calls a function in the client's event loop."""
        if (lease := self._spare) and (session := self.session):
            lease.keeper.unwatched[session._start_tasks] = lease_expiry.now() + UNWATCHED_S
            if not lease.is_usable:  # its keeper may have ended
                self.cancel_watch()
                in_loop(session._start_tasks)
            elif not lease.keeper.is_polling:
                in_loop(lease.keeper.wake)

    def cancel_watch(self) -> bool:
        """Undo `watch_later`. False if it is too late."""
        return bool(self._spare and self.session and self._spare.keeper.unwatched.pop(self.session._start_tasks, 0))
