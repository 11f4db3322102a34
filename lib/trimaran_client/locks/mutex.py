"""A lock on a session: the client with the oldest key under the lock's name holds it.

To acquire the lock "jobs", a client puts the key `jobs/{lease ID in hex}`, which is its claim (claim.py). If an older key
exists there, it waits until the key just before its own is deleted, and then looks again. To release the lock, it deletes
its key. If it dies, the end of its lease does that.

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
from trimaran_client.detached import undo_if_missed
from trimaran_client.durations import seconds
from trimaran_client.kinds import check_async
from trimaran_client.lifetime import NotOpen
from trimaran_client.locks.claim import Claim, Holder
from trimaran_client.locks.claim_request import Attempt, ClaimRequest, create, enter
from trimaran_client.locks.deadline import waiting_for
from trimaran_client.locks.session import BaseSession
from trimaran_client.locks.states import State
from trimaran_client.named import Named
from trimaran_client.requests import KeyLike, encode_key
from trimaran_client.system import SYSTEM


class LockLost(ApiError):
    """The lock was lost without `release`: its key was deleted, or its session was lost.

    The end of a lock's block raises it too, unless the program has seen the loss.
    """


def encode_label(label: str | None) -> bytes:
    """The value of a lock's key. By default, it names this machine and process."""
    if not isinstance(label, str | None):
        raise TypeError(f"label must be a str, got {type(label).__name__}")
    return (SYSTEM.process_label() if label is None else label).encode(errors="backslashreplace")


class Mutex(Named, Holder):
    """The value of a `with store.lock(...)` block, and the result of `session.lock`.

    Holding the lock does not make writes safe, because this process may be paused for longer than the lease lasts. Put
    `lock.held` into the transaction that writes, or pass `lock.fencing_token` to a service that rejects lower tokens.
    Not reentrant. Threads or tasks that compete for a session's lock need a session each.
    """

    def __init__(self, session: BaseSession, name: KeyLike, *, label: str | None = None) -> None:
        check_async(session)
        self.session = session
        self._label = encode_label(label)
        self._prefix = encode_key(name) + b"/"
        self._claim: Claim | None = None

    def _shown_name(self) -> bytes:
        return self._prefix[:-1]

    async def __aenter__(self) -> Mutex:
        await self.acquire()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if (claim := self._claim) is None:
            return  # released in the block
        try:
            await claim.end_block(error)
        finally:
            if claim.is_leaving:  # otherwise it is kept for the next user of the lease
                self._forget(claim)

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
        await self._acquire(self._new_request(), seconds(timeout_s))
        undo_if_missed(self.release)

    def _new_request(self) -> ClaimRequest:
        return ClaimRequest(self.session, self._prefix, self._label, LockLost, self._what)

    async def _acquire(self, request: ClaimRequest, timeout_s: float | None, earlier: Attempt | None = None) -> None:
        """Continue from the claim's state until it is held."""
        claim, what = request.claim, f"{self._what} was not acquired"
        async with waiting_for(timeout_s, what, self.session.client, self._prefix) as ends_at:
            if claim._state is State.CREATING:
                request.apply(await create(claim, request.transaction(), earlier))
            await claim._wait_or_leave(self._prefix, ends_at)
            self._claim = claim

    async def try_acquire(self) -> bool:
        """Take the lock if it is free, and return whether it is held now.

        >>> with store.session() as session:
        ...     session.lock("locks/report").try_acquire()
        True

        If another client holds it or waits for it, nothing is written.
        """
        self._check_not_held()
        entered = await enter(self.session, self._prefix, self._label, LockLost, self._what, only_first=True)
        if entered is None:
            return False
        await entered.claim._wait_or_leave(self._prefix, ends_at=inf)  # it is first already
        self._claim = entered.claim
        undo_if_missed(self.release)
        return True

    async def release(self) -> None:
        """Delete the key, so that the next client gets the lock. Completes even if cancelled.

        Releasing a lost lock is not an error. Raises ApiError if the server does not respond. The lock then counts
        as lost, and can be acquired again; the session keeps trying to delete its key.
        """
        claim = self._held()
        claim._warn_if_lost()
        try:
            await claim.leave()
        except ApiError:
            raise  # it stays `acquired` and `lost`
        except BaseException:
            self._forget(claim)
            raise
        self._forget(claim)

    @property
    def acquired(self) -> bool:
        """Whether it was acquired and not released since, even if it is lost."""
        return self._claim is not None

    @property
    def lost(self) -> bool:
        """Whether it was acquired and then lost. Compares the lease's deadline with the clock."""
        return self._claim is not None and self._claim.lost

    @property
    def _what(self) -> str:
        return f"lock {self._prefix[:-1].decode(errors='backslashreplace')}"

    def _held(self) -> Claim:
        if self._claim is None:
            raise NotOpen(f"{self._what} is not held: acquire it first, or use async with")
        return self._claim

    def _check_not_held(self) -> None:
        if self._claim is not None and not self._claim.is_leaving:
            raise RuntimeError(f"{self._what} is already held and is not reentrant: release it first")
        self._claim = None

    def _forget(self, claim: Claim) -> None:
        if self._claim is claim:  # another task may have acquired it since
            self._claim = None
