"""A lock on a session: the client with the oldest key under the lock's name holds it.

To acquire the lock "jobs", a client puts the key `jobs/{lease ID in hex}`, which is its claim (inner_claim.py). If an older key
exists there, it waits until the key just before its own is deleted, and then looks again. To release the lock, it deletes
its key. If it dies, the end of its lease does that.

A semaphore is the same with a limit: its `limit` oldest keys hold it (permits.py).

Go's concurrency.Mutex and `etcdctl lock` use the same keys. As with them, a lock called "a" also counts the keys of a lock
called "a/b".

Invariants: one `Mutex` holds the lock at most once, and one session at most once per name; an attempt that does not get
the lock leaves no key.
Source: etcd client/v3/concurrency/mutex.go.
"""

from __future__ import annotations

from datetime import timedelta
from math import inf
from types import TracebackType

from trimaran.api.errors import ApiError
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import KeyLike, encode_key
from trimaran_client.life.detached import undo_if_missed
from trimaran_client.life.lifetime import NotOpen
from trimaran_client.locks.claim import Holder
from trimaran_client.locks.claim_request import Attempt, ClaimRequest, create, enter
from trimaran_client.locks.deadline import waiting_for
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.locks.inner_session import InnerSession
from trimaran_client.locks.permits import described
from trimaran_client.locks.session import BaseSession, inner_session
from trimaran_client.locks.states import State
from trimaran_client.process.system import SYSTEM


class LockLost(ApiError):
    """The lock was lost without `release`: its key was deleted, or its session was lost.

    The end of a lock's block raises it too, unless the program has seen the loss.
    """


def encode_label(label: str | None) -> bytes:
    """The value of a lock's key. By default, it names this machine and process."""
    if not isinstance(label, str | None):
        raise TypeError(f"label must be a str, got {type(label).__name__}")
    if label is None:
        label = SYSTEM.process_label()
    return label.encode(errors="backslashreplace")


class InnerMutex:
    """A Mutex as the block of `client.lock` sees it (lock.py)."""

    def __init__(self, session: InnerSession, name: bytes, label: bytes, limit: int | None) -> None:
        self.session = session
        self.name = name
        self.label = label
        #: None for a lock.
        self.limit = limit
        #: From its acquisition until its release.
        self.claim: InnerClaim | None = None
        #: A claim that a transaction keeps for an earlier block (../blocking/kept.py). A release must leave its key.
        self.borrowed: InnerClaim | None = None

    @property
    def what(self) -> str:
        return described(self.name, self.limit)

    def new_request(self) -> ClaimRequest:
        return ClaimRequest(self.session, self.name + b"/", self.label, LockLost, self.what, self.limit)

    async def acquire(self, request: ClaimRequest, timeout_s: float | None, earlier: Attempt | None = None) -> None:
        """Continue from the claim's state until it is held."""
        claim = request.claim
        what = f"{self.what} was not acquired"
        async with waiting_for(timeout_s, what, self.session.client, request.prefix, self.limit) as ends_at:
            if claim.state is State.CREATING:  # otherwise a thread has created the key
                result = await create(claim, request.transaction(), earlier)
                request.apply(result)
            await claim.wait_or_leave(request.prefix, ends_at, limit=self.limit or 1)
            self.claim = claim

    def take_borrowed(self) -> bool:
        if self.borrowed is None:
            return False
        self.borrowed.check()
        self.claim = self.borrowed
        return True

    def return_borrowed(self) -> None:
        if self.claim is self.borrowed:
            self.claim = None

    async def end_block(self, error: BaseException | None) -> None:
        self.return_borrowed()
        claim = self.claim
        if claim is None:  # released in the block
            return
        try:
            await claim.end_block(error)
        finally:
            if claim.is_leaving:  # otherwise it is kept for the next user of the lease
                self.forget(claim)

    def forget(self, claim: InnerClaim) -> None:
        if self.claim is claim:  # another task may have acquired it since
            self.claim = None


class Mutex(Named, Holder):
    """The value of a `with store.lock(...)` or `store.semaphore` block, and the result of a session's `lock` or `semaphore`.

    Holding the lock does not make writes safe, because this process may be paused for longer than the lease lasts. Put
    `lock.held` into the transaction that writes, or pass `lock.fencing_token` to a service that rejects lower tokens.
    Not reentrant. Threads or tasks that compete for a session's lock need a session each.
    """

    def __init__(
        self,
        session: BaseSession,
        name: KeyLike,
        *,
        label: str | None = None,
        limit: int | None = None,
        timeout_s: float | timedelta | None = None,
    ) -> None:
        """With a `limit`, it is a semaphore's permit. `timeout_s` is for entering its block."""
        check_async(session)
        self.session = session
        self._inner = InnerMutex(inner_session(session), encode_key(name), encode_label(label), limit)
        self._timeout_s = timeout_s

    def _shown_name(self) -> bytes:
        return self._inner.name

    async def __aenter__(self) -> Mutex:
        await self.acquire(timeout_s=self._timeout_s)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._inner.end_block(error)

    async def acquire(self, *, timeout_s: float | timedelta | None = None) -> None:
        """Wait until the lock is held, for code that cannot use a `with` block.

        >>> with store.session() as session:
        ...     lock = session.lock("locks/report")
        ...     lock.acquire(timeout_s=5)
        ...     lock.release()

        Raises TimeoutError after `timeout_s`, which by default has no limit; with 0, it tries once. Raises
        SessionLost or LockLost if it cannot be held. If it fails or is cancelled, it deletes its key:
        before it returns, unless the server is slow.
        """
        self._check_not_held()
        if self._inner.take_borrowed():
            return
        await self._inner.acquire(self._inner.new_request(), seconds(timeout_s))
        undo_if_missed(self.release)

    async def try_acquire(self) -> bool:
        """Take the lock if it is free, and return whether it is held now.

        >>> with store.session() as session:
        ...     session.lock("locks/report").try_acquire()
        True

        If another client holds the lock or waits for it, nothing is written. A semaphore has to join the line to find out.
        """
        self._check_not_held()
        inner = self._inner
        if inner.take_borrowed():
            return True
        if inner.limit:
            return await self._try_in_line()
        prefix = inner.name + b"/"
        entered = await enter(inner.session, prefix, inner.label, LockLost, inner.what, only_first=True)
        if entered is None:
            return False
        await entered.claim.wait_or_leave(prefix, ends_at=inf)  # it is first already
        inner.claim = entered.claim
        undo_if_missed(self.release)
        return True

    async def _try_in_line(self) -> bool:
        try:
            await self.acquire(timeout_s=0)
        except TimeoutError as error:
            if isinstance(error, ApiError):  # the cluster did not respond
                raise
            return False
        return True

    async def release(self) -> None:
        """Delete the key, so that the next client gets the lock. Completes even if cancelled.

        Releasing a lost lock is not an error. Raises ApiError if the server does not respond. The lock then counts
        as lost, and can be acquired again; the session keeps trying to delete its key.
        """
        claim = self._held()
        self._inner.return_borrowed()
        if not self.acquired:
            return
        claim.warn_if_lost()
        try:
            await claim.leave()
        except ApiError:
            raise  # it stays `acquired` and `lost`
        except BaseException:
            self._inner.forget(claim)
            raise
        self._inner.forget(claim)

    @property
    def acquired(self) -> bool:
        """Whether it was acquired and not released since, even if it is lost."""
        return self._inner.claim is not None

    @property
    def lost(self) -> bool:
        """Whether it is lost, also by the clock. Read it inside the block: it is false again once the lock is released."""
        claim = self._inner.claim
        return claim is not None and claim.lost

    def _current(self) -> InnerClaim | None:
        return self._inner.claim

    def _held(self) -> InnerClaim:
        claim = self._inner.claim
        if claim is None:
            raise NotOpen(f"{self._inner.what} is not held: acquire it first, or use async with")
        return claim

    def _check_not_held(self) -> None:
        claim = self._inner.claim
        if claim is not None and not claim.is_leaving:
            raise RuntimeError(f"{self._inner.what} is already held and is not reentrant: release it first")
        self._inner.claim = None  # forget one whose release has failed, or is still running


def inner_mutex(mutex: Mutex) -> InnerMutex:
    return mutex._inner
