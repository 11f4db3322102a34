"""Keeps a lock beyond its block, until the Django transaction ends in which that block has run SQL.

Otherwise the next holder would read the rows before the commit, and overwrite them. The same holds for a permit, for a read or
write lock, and for a session as long as one of its locks is kept. Outside a transaction, none of this is used.

A transaction that asks for the same lock again gets the one that it has kept. It can still wait for another that waits for it,
and neither the store nor the database sees the whole cycle. So each of its waits has a limit (`limiting_waits`).

Invariant: a transaction does not commit once a lock that it has kept is known to be lost.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.blocking.blocks import Block, Body, EnteredBlock
from trimaran_client.blocking.waiting import call_in
from trimaran_client.data.requests import Get, Txn
from trimaran_client.life.closed import ClientClosed
from trimaran_client.locks.claim import claim_of
from trimaran_client.locks.deadline import WAIT_RULE, WaitRule
from trimaran_client.locks.inner_claim import KEY_DELETED, InnerClaim
from trimaran_client.locks.inner_session import InnerSession
from trimaran_client.locks.mutex import InnerMutex, LockLost, Mutex, inner_mutex
from trimaran_client.locks.session import inner_session
from trimaran_client.process.django_transactions import Transactions, open_transactions
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM
from trimaran_client.threads.portal import Portal

#: The limit of a wait in a transaction. It is random, so that only one side of a deadlock gives up.
WAIT_S = (15.0, 20.0)


class Holding(NamedTuple):
    """What a block holds: `target` is its client and name, and `kind` is "read", "write", a semaphore's limit, or None."""

    target: object
    kind: str | int | None


class _SessionName(NamedTuple):
    """Under this, a transaction keeps a session's own block. Its locks are under the session itself."""

    session: InnerSession


class _Borrower(NamedTuple):
    """A mutex that has borrowed a kept claim for one block, with what it had before."""

    mutex: InnerMutex
    claim: InnerClaim | None
    borrowed: InnerClaim | None


class _Kept:
    """An entered block, which ends once neither the program nor a transaction needs it."""

    def __init__(self, portal: Portal[Any], block: EnteredBlock[Any], value: Any) -> None:
        self._portal = portal
        self.block = block
        self.value = value
        #: None for a session, and after the program's own `release`.
        self.claim = claim_of(value)
        #: The `with` blocks that are in it. Only those of a read lock can be several.
        self.blocks: set[Block] = set()
        #: The identities of those that keep it.
        self.transactions: set[object] = set()

    def follow_release(self) -> None:
        """If the program has released the lock in its block, take the claim with which it holds the lock again, if any."""
        if self.claim is None or not self.claim.is_leaving:
            return
        claim = claim_of(self.value)
        self.claim = None if claim is None or claim.is_leaving else claim

    def keep_in(self, transaction: Transactions, names: list[Hashable]) -> None:
        transaction.keep(self, names)
        self.transactions.add(transaction.identity)

    def confirm(self, patience_s: float) -> None:
        if self.claim is None:
            return
        try:
            call_in(self._portal, _confirm, self.claim, patience_s)
        except ClientClosed as error:
            raise LockLost(
                f"{self.claim.what} is lost: before the commit, it was released after its block, or its client was closed. "
                "Open a client outside the transaction, and leave the release to the block"
            ) from error

    def let_go(self, transactions: object, *, waits: bool) -> None:
        self.transactions.discard(transactions)
        self.end_if_unused(waits=waits)

    def end_if_unused(self, *, waits: bool) -> None:
        if self.transactions or self.blocks:
            return
        if not waits:
            if self.claim is not None:
                self.claim.ignore_loss()  # its session may close first
            self.block.abandon()
            return
        try:
            self.block.leave((None, None, None))
        except ApiError as error:  # an error would make the program believe that its commit has failed
            LOG.warning("a lock was not released in order at the end of its transaction: %s", error)


async def _confirm(claim: InnerClaim, patience_s: float) -> None:
    """Ask the store too, because the watch of the claim's key may lag."""
    if claim.is_leaving:  # the client is closing, or the program has released it after its block
        raise ClientClosed
    claim.check()
    with anyio.move_on_after(patience_s), suppress(ApiError):
        if not await claim.backend.txn(Txn((claim.held,), (Get(claim.key, count_only=True),))):
            claim.lose(KEY_DELETED)
    claim.check()


@contextmanager
def limiting_waits(passed: frozenset[bytes] = frozenset()) -> Iterator[None]:
    """Limit the waits of the calls that are made here. They do not wait for the keys in `passed`."""
    rule = WaitRule(
        round(SYSTEM.random.uniform(*WAIT_S), 1),
        "inside a transaction, a wait ends after that time, because it may be a deadlock: take locks in one order, or "
        "pass timeout_s",
        passed,
    )
    token = WAIT_RULE.set(rule)
    try:
        yield
    finally:
        WAIT_RULE.reset(token)


def following_transactions(
    portal: Portal[Any],
    make: Callable[[], EnteredBlock[Any]],
    holding: Callable[[], Holding] | None,
    mutex: InnerMutex | None = None,
) -> Block:
    """The block of a lock, or without `holding` of a session. `mutex` is the program's own object, if it has one."""
    transactions = open_transactions()
    if not transactions:
        return make()
    return _BlockInTransaction(portal, make, holding() if holding else None, mutex, transactions)


class _BlockInTransaction(Block):
    _block: EnteredBlock[Any] | None = None
    _kept: _Kept | None = None
    #: The kept session of a lock that it has borrowed.
    _session: _Kept | None = None
    #: Other kept blocks with the claim that it has borrowed, each of which would release that at its end.
    _twins: tuple[_Kept, ...] = ()

    def __init__(
        self,
        portal: Portal[Any],
        make: Callable[[], EnteredBlock[Any]],
        holding: Holding | None,
        mutex: InnerMutex | None,
        transactions: list[Transactions],
    ) -> None:
        self._portal = portal
        self._make = make
        self._holding = holding
        self._mutex = mutex
        #: How many statements each had run before the block.
        self._statements = {each: each.statements for each in transactions}
        self._borrower: _Borrower | None = None

    def enter(self) -> Any:
        kept = self._reusable()
        if kept is None:
            with limiting_waits(self._own_read_keys()):
                self._block = self._make()
            self._kept = _Kept(self._portal, self._block, self._block.enter())
            self._kept.blocks.add(self)
            return self._kept.value
        assert kept.claim is not None
        kept.claim.check()
        self._kept = kept
        kept.blocks.add(self)
        self._session = next(iter(self._kept_under(_SessionName(kept.claim.session))), None)
        self._twins = tuple(set(self._kept_under(kept.claim)) - {kept})
        for each in self._others:
            each.blocks.add(self)
        if isinstance(kept.value, Mutex):
            mutex = self._mutex or inner_mutex(kept.value)
            self._borrower = _Borrower(mutex, mutex.claim, mutex.borrowed)
            mutex.claim = kept.claim
            mutex.borrowed = kept.claim
        return kept.value

    @property
    def _others(self) -> tuple[_Kept, ...]:
        """What must last as long as this block, beside its own lock, in the order in which they end."""
        return self._twins if self._session is None else (*self._twins, self._session)

    def _kept_under(self, name: Hashable) -> list[_Kept]:
        return [each for transaction in self._statements for each in transaction.kept_as(name)]

    def _kept_as(self, kind: str | int | None) -> list[_Kept]:
        """The locks of this name and kind that are kept."""
        if self._holding is None:
            return []
        kept = self._kept_under(self._holding._replace(kind=kind))
        return [each for each in kept if each.claim is not None]

    def _reusable(self) -> _Kept | None:
        if self._holding is None:
            return None
        kept = self._kept_as(self._holding.kind)
        if self._holding.kind == "read":
            candidates = kept + self._kept_as("write")
        else:
            candidates = [each for each in kept if not each.blocks]
        return next(iter(candidates), None)

    def _own_read_keys(self) -> frozenset[bytes]:
        """A write lock must not wait for the transaction's own read locks, which stay until it ends."""
        if self._holding is None or self._holding.kind != "write":
            return frozenset()
        return frozenset(each.claim.key for each in self._kept_as("read") if each.claim and not each.blocks)

    def leave(self, body: Body) -> bool:
        try:
            return self._leave(body)
        finally:
            self._leave_others(waits=True)

    def _leave(self, body: Body) -> bool:
        kept = self._kept
        assert kept is not None
        kept.follow_release()
        if self._holding is None:
            self._keep_session(kept)
        else:
            for each in (kept, *self._twins):
                self._keep_lock(each)
        if self._session is not None:
            self._keep_session(self._session)
        self._step_out(kept)
        if not (kept.transactions or kept.blocks):
            return kept.block.leave(body)
        has_raised = body[0] is not None
        if kept.claim is not None and not (has_raised or kept.claim.is_loss_known):
            kept.claim.check()  # as the end of any lock's block does
        return False

    def _keep_lock(self, kept: _Kept) -> None:
        for transaction, statements in self._statements.items():
            if kept.claim is not None and transaction.has_run_since(statements):
                kept.keep_in(transaction, [self._holding, kept.claim, kept.claim.session])

    def _keep_session(self, kept: _Kept) -> None:
        session = inner_session(kept.value)
        for transaction in self._statements:
            if transaction.kept_as(session):
                kept.keep_in(transaction, [_SessionName(session)])

    def _leave_others(self, *, waits: bool) -> None:
        for each in self._others:
            each.blocks.discard(self)
            each.end_if_unused(waits=waits)

    def _step_out(self, kept: _Kept) -> None:
        kept.blocks.discard(self)
        if self._borrower is not None:
            mutex = self._borrower.mutex
            mutex.claim = self._borrower.claim
            mutex.borrowed = self._borrower.borrowed

    def abandon(self, _guard: object = None) -> None:
        self.is_abandoned = True
        self._abandon_block()
        self._leave_others(waits=False)

    def _abandon_block(self) -> None:
        block = self._block
        if self._kept is not None:
            self._step_out(self._kept)
            if self._kept.transactions or self._kept.blocks:  # their end releases it
                return
            block = self._kept.block
        if block is not None:
            block.was_missed = self.was_missed
            block.abandon()
