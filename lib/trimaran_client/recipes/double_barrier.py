"""A double barrier: clients continue only when `count` have entered, and leave only when all have finished.

Compatible with Go's recipe.DoubleBarrier: `{name}/waiters/{unique}` for each client that has entered, `{name}/ready`
when all have entered.

Invariant: rounds do not mix. No client enters before all clients of the last round have left, and no leaving client
waits for a client of the next round. Go's clients do both.
Source: etcd client/v3/experimental/recipes/double_barrier.go.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from types import TracebackType

from trimaran.api.errors import ApiError, Compacted, TooManyOps
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named
from trimaran_client.data.requests import Delete, Get, Key, KeyLike, Put, Txn, encode_key, prefix_bounds
from trimaran_client.data.values import KeyValue, RangePage, TxnResult
from trimaran_client.life.detached import undo_if_missed
from trimaran_client.locks.claim_request import enter_unique_and_read
from trimaran_client.locks.deadline import waiting_for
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
        if self._is_full(await self._read_state(), coming=1):
            raise self._full()
        session = inner_session(self.session)
        claim, created = await enter_unique_and_read(session, self._waiters, PlaceLost, self._what, self._reads())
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
        seen = _state_of(created) if created else await self._state_at_entry(claim)
        if self._is_full(seen):
            raise self._full()
        if len(seen.waiters) == self.count and (result := await self._report_ready(claim, seen)):
            return result.revision
        return await until_put(self.session.client, self._ready, claim.create_revision, ends_at)

    async def _state_at_entry(self, claim: InnerClaim) -> _State:
        """Read the barrier as of the claim's creation; if that is compacted, what is left of that state now."""
        revision = claim.create_revision
        try:
            return await self._read_state(revision)
        except Compacted:
            now = await self._read_state()
        earlier = tuple(kv for kv in now.waiters if kv.create_revision <= revision)
        return _State(now.ready if now.ready < revision else 0, earlier)

    async def _report_ready(self, claim: InnerClaim, seen: _State) -> TxnResult | None:
        all_there = [Key(kv.key).create_revision == kv.create_revision for kv in seen.waiters]
        try:
            return await self.session.client.txn(compare=all_there, success=[Put(self._ready)])
        except TooManyOps:  # a client that gives up after the next read counts as having entered and left
            if (await self._read_state()).waiters[: self.count] != seen.waiters:
                return None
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
        start, end = prefix_bounds(self._waiters)
        # Only clients of this round, because the next round may already be starting.
        request = Get(start, end, sort_by="create_revision", max_create_revision=self._round)
        page = await client.request(request)
        while page:
            first, last = page.kvs[0], page.kvs[-1]
            if first.key != claim.key:
                if not claim.left:
                    await claim.leave()
                await until_deleted(client, first, page.revision)
            elif len(page) > 1:
                await until_deleted(client, last, page.revision)
            else:
                await client.txn(compare=[claim.held], success=[Delete(self._ready), Delete(claim.key)])
                await claim.leave()
            page = await read_again(client, request)

    async def _read_state(self, revision: int = 0) -> _State:
        """Read the barrier at `revision`, or now."""
        return _state_of(await self.session.client.txn(success=self._reads(revision)))

    def _reads(self, revision: int = 0) -> tuple[Get, Get]:
        start, end = prefix_bounds(self._waiters)
        waiters = Get(start, end, sort_by="create_revision", revision=revision)
        return Get(self._ready, revision=revision), waiters

    def _is_full(self, seen: _State, *, coming: int = 0) -> bool:
        """Whether `coming` more clients would be too many, or clients of a complete round have not left yet."""
        return len(seen.waiters) + coming > self.count or any(kv.create_revision < seen.ready for kv in seen.waiters)

    def _full(self) -> BarrierFull:
        return BarrierFull(f"the barrier is full: wait until all {self.count} clients have left, then enter it")


@dataclass(frozen=True, slots=True)
class _State:
    """The barrier's keys. `ready` is the revision at which a round was complete, 0 if none is."""

    ready: int
    waiters: tuple[KeyValue, ...]


def _state_of(result: TxnResult) -> _State:
    ready, entered = result.results[-2:]
    assert isinstance(ready, RangePage)
    assert isinstance(entered, RangePage)
    return _State(ready.kvs[0].mod_revision if ready.kvs else 0, entered.kvs)
