"""A double barrier: clients continue only when `count` have entered, and leave only when all have finished.

Compatible with Go's recipe.DoubleBarrier: `{name}/waiters/{unique}` for each client that has entered, `{name}/ready`
when all have entered.

Invariant: rounds do not mix. No client enters before all clients of the last round have left, and no leaving client
waits for a client of the next round. Go's clients do both.
Only the client that completes the count reads all keys.
Source: etcd client/v3/experimental/recipes/double_barrier.go.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from types import TracebackType
from typing import cast

from trimaran.api.errors import ApiError, Compacted, TooManyOps
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Delete, Get, Key, KeyLike, Put, Txn, encode_key, fresh, prefix_bounds
from trimaran_client.data.values import RangePage, TxnResult
from trimaran_client.life.detached import undo_if_missed
from trimaran_client.locks.claim_request import enter_unique_and_read
from trimaran_client.locks.deadline import first_of, waiting_for
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.locks.session import BaseSession, inner_session
from trimaran_client.locks.waiting import read_again, until_deleted, until_put


class BarrierFull(Exception):
    """The maximum number of clients have entered; it can be entered again after they have left."""


class PlaceLost(ApiError):
    """The key of a client that has entered was deleted by another client, or its session was lost."""


class DoubleBarrier(Named):
    """`async with DoubleBarrier(session, "phase", count=3):` enters, and leaves at the end of the block.

    If the body fails or is cancelled, it leaves without waiting for the others.
    """

    def __init__(self, session: BaseSession, name: KeyLike, count: int) -> None:
        check_async(session)
        if count <= 0:
            raise ValueError(f"count is {count}; it must be positive")
        self.session = session
        self.count = count
        key = encode_key(name)
        self._waiters = key + b"/waiters"
        self._ready = key + b"/ready"
        self._what = f"place at barrier {key.decode(errors='backslashreplace')}"
        self._claim: InnerClaim | None = None
        self._round = 0

    def _shown_name(self) -> bytes:
        return self._ready.removesuffix(b"/ready")

    async def __aenter__(self) -> DoubleBarrier:
        await self.enter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None:
            await self.leave()
        elif self._claim is not None:
            claim, self._claim = self._claim, None
            await self._abandon(claim, error)

    async def enter(self, *, timeout_s: float | timedelta | None = None) -> None:
        """Wait until `count` clients have entered. Raises BarrierFull if they already have.

        A failed call leaves no key. Raises TimeoutError after `timeout_s`.
        """
        if self._claim is not None:
            raise RuntimeError(f"the {self._what} is already taken: leave it first, or use another DoubleBarrier")
        what = f"{self._what}: fewer than {self.count} clients entered"
        async with waiting_for(seconds(timeout_s), what, self.session.client, self._waiters) as ends_at:
            await self._enter(ends_at)
        undo_if_missed(self.leave)

    async def _enter(self, ends_at: float) -> None:
        read = self._state_read()
        if self._is_full(_state_of(await self.session.client.backend.txn(read)), coming=1):
            raise self._full()
        session = inner_session(self.session)
        claim, created = await enter_unique_and_read(session, self._waiters, PlaceLost, self._what, (read,))
        try:
            with claim.cancel_on_loss():
                self._round = await self._gather(claim, created, ends_at)
        except BaseException as error:
            await self._abandon(claim, error)
            raise
        self._claim = claim

    async def _gather(self, claim: InnerClaim, created: TxnResult | None, ends_at: float) -> int:
        """Wait until all have entered, and return the revision at which they had."""
        # Read at the revision of this key, so that a client that gives up later does not let one too many in.
        # Prefer what the creating transaction read, because that revision may be compacted by now.
        # The client that completes the count reports it, if all counted clients are still there.
        seen = _state_of(cast(TxnResult, created.results[-1])) if created else await self._state_at_entry(claim)
        if self._is_full(seen):
            raise self._full()
        if seen.entered == self.count and (result := await self._report_ready(claim)):
            return result.revision
        return await until_put(self.session.client, self._ready, claim.create_revision, ends_at)

    async def _state_at_entry(self, claim: InnerClaim) -> _State:
        """Read the barrier as of the claim's creation; if that is compacted, what is left of that state now."""
        revision = claim.create_revision
        client = self.session.client
        reads = Get(self._ready), self._entered_by(revision)
        try:
            result = await client.txn(success=[replace(each, revision=revision) for each in reads])
        except Compacted:
            result = await client.txn(success=reads)
        ready, earlier = cast(tuple[RangePage, RangePage], result.results)
        ready_at = ready.kvs[0].mod_revision if ready else 0
        return _State(len(earlier), any(kv.create_revision < ready_at < revision for kv in earlier))

    async def _report_ready(self, claim: InnerClaim) -> TxnResult | None:
        """None if a client has given up since this one entered."""
        waiters = await self.session.client.request(fresh(self._entered_by(claim.create_revision)))
        if len(waiters) < self.count:
            return None
        all_there = [Key(kv.key).create_revision == kv.create_revision for kv in waiters]
        try:
            return await self.session.client.txn(compare=all_there, success=[Put(self._ready)])
        except TooManyOps:  # a client that has given up since that read counts as having entered and left
            return await self.session.client.txn(compare=[claim.held], success=[Put(self._ready)])

    async def leave(self) -> None:
        """Wait until all have left. If cancelled, only this client leaves. Does nothing if it has not entered."""
        claim, self._claim = self._claim, None
        if claim is None:
            return
        try:
            await self._leave_together(claim)
        except BaseException as error:
            await self._abandon(claim, error)
            raise

    async def _abandon(self, claim: InnerClaim, error: BaseException) -> None:
        """Leave without waiting for the others. The last client also deletes `ready`, which has no lease."""
        start, end = prefix_bounds(self._waiters)
        is_last = (Key(start, claim.key).version == 0, Key(claim.key + b"\0", end).version == 0)
        await claim.abandon(error, Txn(is_last, (Delete(self._ready),)))

    async def _leave_together(self, claim: InnerClaim) -> None:
        """The first client stays until the end; the others leave and wait for it.

        Each deletion therefore wakes one client, and the last one wakes all.
        """
        client = self.session.client
        # Only clients of this round, because the next round may already be starting.
        request = replace(self._entered_by(self._round), limit=1)
        page = await client.request(request)
        while page:
            first = page.kvs[0]
            if first.key != claim.key:
                if not claim.left:
                    await claim.leave()
                await until_deleted(client, first, page.revision)
            elif page.more:
                page = await read_again(client, replace(request, order="descend"))
                if page and page.kvs[0].key != claim.key:  # otherwise the others have left meanwhile
                    await until_deleted(client, page.kvs[0], page.revision)
            else:
                await client.txn(compare=[claim.held], success=[Delete(self._ready), Delete(claim.key)])
                await claim.leave()
            page = await read_again(client, request)

    def _entered_by(self, revision: int) -> Get:
        """The keys of the clients that had entered by then, oldest first."""
        return Get(*prefix_bounds(self._waiters), sort_by="create_revision", max_create_revision=revision)

    def _state_read(self) -> Txn:
        """Finding the oldest key makes the server visit all, so it is read only after a complete round."""
        count = Get(*prefix_bounds(self._waiters), count_only=True)
        return Txn((Key(self._ready).exists,), (count, Get(self._ready), first_of(self._waiters)), (count,))

    def _is_full(self, seen: _State, *, coming: int = 0) -> bool:
        """Whether `coming` more clients would be too many, or clients of a complete round have not left yet."""
        return seen.entered + coming > self.count or seen.is_leaving

    def _full(self) -> BarrierFull:
        return BarrierFull(f"the barrier is full: wait until all {self.count} clients have left, then enter it")


@dataclass(frozen=True, slots=True)
class _State:
    """How many clients have a key, and whether one of them belongs to a complete round."""

    entered: int
    is_leaving: bool


def _state_of(result: TxnResult) -> _State:
    """From the result of `_state_read`."""
    waiters, *others = cast(tuple[RangePage, ...], result.results)
    if not result.succeeded:
        return _State(waiters.count, is_leaving=False)
    ready, oldest = others
    return _State(waiters.count, any(kv.create_revision < ready.kvs[0].mod_revision for kv in oldest))
