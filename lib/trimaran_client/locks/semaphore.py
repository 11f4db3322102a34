"""A semaphore: the clients with the `limit` oldest keys under its name hold a permit each.

Built on claims (inner_claim.py), with the keys `{name}/{unique}`. A waiter proceeds once fewer than `limit` keys are older
than its own. That needs one of the `limit` keys just before it to go, so a release makes at most `limit` waiters read.
It watches only the range of those keys. Their names follow the clock, so a release is sent to few others.

Invariant: an attempt that does not get a permit leaves no key.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from datetime import timedelta
from functools import partial
from types import TracebackType

from trimaran_client.calls.backend import Backend
from trimaran_client.calls.watching import outlasting
from trimaran_client.data.durations import seconds
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Get, KeyLike, encode_key, prefix_bounds
from trimaran_client.data.values import RangePage, WatchCompacted
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.life.timeouts import WaitOver, shared_deadline
from trimaran_client.locks.claim import Claim
from trimaran_client.locks.claim_request import enter_unique
from trimaran_client.locks.deadline import responding_within, wait_end, waiting_until
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.locks.mutex import LockLost
from trimaran_client.locks.session import BaseSession, inner_session
from trimaran_client.locks.waiting import read_again, warn_of_ordinary_key


class Permit(Named):
    """Holds one of a semaphore's permits during its block. Gives the Claim, which has the attributes of a lock.

    Entering raises TimeoutError after `timeout_s`, SessionLost or LockLost. With `timeout_s` 0, it tries once.
    """

    def __init__(
        self,
        backend: Backend,
        session: AbstractAsyncContextManager[BaseSession],
        name: KeyLike,
        limit: int,
        timeout_s: float | timedelta | None,
    ) -> None:
        if limit <= 0:
            raise ValueError(f"limit must be positive, got {limit}")
        self._backend = backend
        self._session = session
        self._name = encode_key(name)
        self._limit = limit
        self._timeout_s = seconds(timeout_s)
        self._what = f"semaphore {self._name.decode(errors='backslashreplace')}"
        self._lifetime = Lifetime("permit", "client.semaphore(...)")
        self._held = AsyncExitStack()

    def _shown_name(self) -> bytes:
        return self._name

    async def __aenter__(self) -> Claim:
        with (
            self._lifetime.opening(),
            responding_within(self._backend, self._timeout_s, f"{self._what} was not acquired"),
        ):
            ends_at = wait_end(self._timeout_s)
            async with AsyncExitStack() as stack:
                session = await stack.enter_async_context(self._session)
                claim = await enter_unique(inner_session(session), self._name, LockLost, self._what)
                stack.push_async_exit(partial(_release, claim))
                try:
                    await claim.wait_turn(partial(self._wait, claim, ends_at))
                except WaitOver:
                    raise TimeoutError(
                        f"{self._what} was not acquired within {self._timeout_s:g} s: all {self._limit} permits are held"
                    ) from None
                claim.begin_use()
                self._held = stack.pop_all()
        return Claim(claim)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lifetime.close()
        with shared_deadline(self._backend):
            await self._held.__aexit__(kind, error, trace)

    async def _wait(self, claim: InnerClaim, ends_at: float) -> None:
        start, end = prefix_bounds(self._name + b"/")
        before = claim.create_revision - 1
        request = Get(start, end, self._limit, sort_by="create_revision", order="descend", max_create_revision=before)
        has_warned = False
        earlier = await read_again(claim.session.client, request)
        while len(earlier) == self._limit:
            if not has_warned:
                has_warned = warn_of_ordinary_key(earlier, start, ends_at)
            with waiting_until(ends_at):
                await self._until_one_leaves(claim, earlier)
            earlier = await read_again(claim.session.client, request)

    async def _until_one_leaves(self, claim: InnerClaim, earlier: RangePage) -> None:
        keys = {kv.key for kv in earlier}
        deletions = claim.session.client.watch_range(
            min(keys), max(keys) + b"\0", start_revision=earlier.revision + 1, puts=False
        )
        with suppress(WatchCompacted):  # the caller reads the keys again
            async with outlasting(deletions):
                async for event in deletions:
                    if event.kv.key in keys:  # the range can also have later keys, from a clock that is behind
                        return


async def _release(claim: InnerClaim, _kind: object, error: BaseException | None, _trace: object) -> None:
    await claim.end_block(error)
