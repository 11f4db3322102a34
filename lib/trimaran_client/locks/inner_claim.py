"""A client's place in the queue for a lock, a permit, a leadership or a job. This module calls that a *claim*.

A claim is a key with a session's lease. Its create revision is its place: of the keys `jobs/a1` at revision 7 and `jobs/b2`
at revision 9, the first holds the lock "jobs", and the second waits. claim_request.py creates the key. This module waits for the
claim's turn, notices its loss, and deletes it. states.py has its states, and claim.py what programs see of it.

Invariants: after `leave`, the key is deleted, however late the server applies a request (leftovers.py). `check` fails from
the moment at which the key may be gone: when its deletion is requested, or the lease's time has passed. A claim whose key
was deleted is lost permanently, even if another client creates it again, because someone else may have held the lock in
between.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import partial
from math import inf
from typing import Final

import anyio

from trimaran.api.errors import ApiError
from trimaran_client.calls.backend import Backend
from trimaran_client.data.requests import Compare, Delete, Get, Key, Op, SortBy, Txn
from trimaran_client.data.values import KeyValue, TxnResult
from trimaran_client.leases import lease_expiry
from trimaran_client.leases.leasing import LeaseLost, expiry_of, is_own
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.detached import clean_up
from trimaran_client.life.holders import Outlasted
from trimaran_client.life.lifetime import NotOpen
from trimaran_client.locks.inner_session import RESTART_HINT, InnerSession
from trimaran_client.locks.loss import Loss
from trimaran_client.locks.spare_leases import UNWATCHED_S
from trimaran_client.locks.states import LEAVING, State, moved
from trimaran_client.locks.waiting import read_again, until_deleted, until_first
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM

KEY_DELETED: Final = "its key was deleted"


class InnerClaim:
    """A claim as the recipes see it. `lost_error` is the error class for its loss, `what` its name in error messages."""

    #: The store's generation when its key was created.
    _generation: int

    def __init__(self, session: InnerSession, key: bytes, lost_error: type[ApiError], what: str) -> None:
        self.session = session
        self.key = key
        self.what = what
        self.backend = session.client.backend
        self.lease_id = session.lease.id
        self.state = State.CREATING
        self.create_revision = 0
        #: From the response that showed that it is held.
        self.token_base = 0
        #: Whether its holder's thread waits for a coroutine in the loop that async jobs share.
        self.is_in_shared_loop = False
        #: Whether the first attempt to delete its key has found it gone. A later one may find the first one's deletion.
        self.was_gone = False
        #: A request other than `leave` deletes its key, and finds out itself whether that was gone before.
        self.is_deleting_key = False
        #: If its client has closed without releasing it: when its lease ends, by `lease_expiry.now`.
        self.kept_until: float | None = None
        self._loss = Loss(lost_error, self._expired)
        self._session_loss = session.loss  # a restart replaces it
        self._holders = session.holders
        self._watching: anyio.CancelScope | None = None

    def move_to(self, state: State) -> None:
        self.state = moved(self.state, state)

    def created(self, revision: int) -> None:
        self.create_revision = revision
        self._generation = self.backend.generation
        self.move_to(State.WAITING)
        self.session.add(self, partial(self._watch, SYSTEM.monotonic() + UNWATCHED_S))

    @property
    def left(self) -> bool:
        return self.state is State.RELEASED

    @property
    def is_leaving(self) -> bool:
        return self.state in LEAVING

    @property
    def _is_of_this_store(self) -> bool:
        """False after a restore, because a restored store uses the same revisions again."""
        return self._generation == self.backend.generation

    @property
    def held(self) -> Compare:
        if not self._is_of_this_store:
            return Key(self.key).create_revision == -1  # never true
        return Key(self.key).create_revision == self.create_revision

    @property
    def fencing_token(self) -> int:
        return self.token_base + self.create_revision

    # -- its loss

    @property
    def lost(self) -> bool:
        """Whether it is known to be lost. The caller has then seen the loss, so its block will not raise that."""
        if not self._loss.happened:
            return False
        self._loss.was_seen = True
        return True

    async def wait_lost(self) -> None:
        self._check_not_left()
        await self._loss.wait(self._holders.until_closing)

    def check(self) -> None:
        self._check_not_left()
        self._loss.check()

    def cancel_on_loss(self) -> AbstractContextManager[anyio.CancelScope]:
        self._check_not_left()
        return self._loss.cancelling()

    def _check_not_left(self) -> None:
        if self.is_leaving and not self.lost:
            raise NotOpen(f"{self.what} is no longer held: it was released")

    def _expired(self) -> str | None:
        if self.left:  # the end of its lease no longer concerns it
            return None
        text = self.session.expired()
        return text and f"{self.what} is lost: its {text.removesuffix(RESTART_HINT)}"

    def session_lost(self, text: str) -> None:
        self.lose(f"its {text.removesuffix(RESTART_HINT)}")

    def lose(self, text: str) -> None:
        self._holders.discard(self)
        self._loss.report(f"{self.what} is lost: {text}")

    @property
    def is_loss_known(self) -> bool:
        return self._loss.was_seen or self._session_loss.was_seen

    def ignore_loss(self) -> None:
        """Its use has ended, so a loss before its release is neither raised nor logged."""
        self._loss.was_seen = True

    def warn_if_lost(self, error: BaseException | None = None) -> None:
        """Log a loss that is not raised: at a release, or while `error` ends the claim's block."""
        if isinstance(error, LeaseLost | Outlasted):  # it reports the loss itself
            return
        if error is not None and self._session_loss.is_cancelling:  # a `cancel_on_loss` further out will raise it
            return
        if self.is_loss_known or self.is_leaving:
            return
        if self.lost:
            LOG.warning("%s. It was still in use, so another holder may have overlapped", self._loss.text)

    def _loss_error(self, text: str) -> ApiError:
        return self._loss.kind(f"{text}. Its block was still running, so another holder may have overlapped")

    async def _watch(self, starts_at: float) -> None:
        with anyio.CancelScope() as self._watching:
            await anyio.sleep(max(0, starts_at - SYSTEM.monotonic()))
            if self.is_leaving:
                return
            text = await self._until_gone()
            if not (self.is_leaving or self.is_deleting_key):  # otherwise this client has deleted the key
                self.lose(text)

    async def _until_gone(self) -> str:
        """Wait until its key cannot be relied on, and return why."""
        kv = KeyValue(self.key, create_revision=self.create_revision)
        try:
            if self._is_of_this_store:
                was_deleted = await until_deleted(self.session.client, kv, self.create_revision)
                if was_deleted:
                    return KEY_DELETED
        except ApiError as error:
            return f"its key can no longer be watched ({error})"
        # A restore counts as a loss even if the key survives: it may bring back an earlier holder's key.
        return "the store was restored or replaced"

    # -- waiting for its turn

    async def wait_or_leave(
        self, prefix: bytes, ends_at: float, by: SortBy = "create_revision", *, limit: int = 1
    ) -> None:
        """Wait for its turn, and begin its use."""
        try:
            if self.state is not State.HELD:
                await self.wait_first(prefix, by=by, ends_at=ends_at, limit=limit)
            self.begin_use()
        except BaseException as error:
            await self.abandon(error)
            raise

    async def wait_first(
        self, prefix: bytes, *, by: SortBy = "create_revision", ends_at: float = inf, limit: int = 1
    ) -> None:
        """Wait until it is among the `limit` oldest keys under `prefix`. Raises the claim's error as soon as it is lost."""
        client = self.session.client
        await self.wait_turn(
            partial(until_first, client, prefix, self.create_revision, by=by, ends_at=ends_at, limit=limit)
        )

    async def wait_turn(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Call `wait`, and confirm that the claim still exists afterwards."""
        self.session.start_tasks()  # they report a loss during the wait
        with self._loss.cancelling():
            await wait()
            # This key's own watch may lag behind the watch of the other keys.
            page = await read_again(self.session.client, Get(self.key))
            self.token_base = page.token_base
            if not page.kvs or page.kvs[0].create_revision != self.create_revision:
                self.lose("its key was deleted while waiting")
        self._loss.check()
        self.move_to(State.HELD)

    def begin_use(self) -> None:
        """Have a closing client wait until the caller has released it. Raises ClientClosed if that is too late."""
        self._holders.add(self)

    # -- leaving

    async def abandon(self, error: BaseException, *last_ops: Op) -> None:
        """Like `leave`, while `error` is raised: a failure becomes a note, and does not replace `error`."""
        await self.leave(error=error, last_ops=last_ops)

    async def leave(
        self, *ops: Op, error: BaseException | None = None, last_ops: tuple[Op, ...] = ()
    ) -> TxnResult | None:
        """Delete the key, even if cancelled. Raises ApiError; it can then be called again.

        `ops` and `last_ops` run in the same transaction, if the claim is still held. With `ops`, a failure is not retried.
        """
        self._loss.notice()
        if self._watching is not None:
            self._watching.cancel()
        client = self.session.client
        is_first = not self.is_leaving
        self.move_to(State.RELEASING)
        self._forget()
        # If this client may have deleted the key already, its absence does not show a loss.
        may_be_deleted = not is_first or self.session.leftovers.is_watching(self.key)

        async def delete() -> TxnResult:
            nonlocal may_be_deleted
            is_own_key = self.held
            if is_first and not self._is_of_this_store:
                # A restored store may have the session's key from an earlier claim, or another consumer's with this revision.
                kv = await client.get(self.key)
                if kv and kv.lease == self.lease_id:
                    is_own_key = Key(kv.key).create_revision == kv.create_revision
            is_repeated = may_be_deleted
            may_be_deleted = True
            result = await client.txn(compare=[is_own_key], success=[*ops, *last_ops, Delete(self.key)])
            if not (result.succeeded or is_repeated):
                self.was_gone = True
            self.move_to(State.RELEASED)
            return result

        call: Callable[[], Awaitable[TxnResult]] = delete
        if not ops:
            call = self.session.leftovers.deletion(self.key, delete)
        try:
            return await clean_up(client.backend, f"releasing {self.what}", call, error=error)
        finally:
            if not self.left:
                self.lose("its release may have been applied")

    async def leave_directly(self, backend: Backend, *ops: Op) -> bool:
        """Try once to delete the key, before the session closes. False if the claim is lost, or its lease ends anyway."""
        if self._loss.happened or not self._is_of_this_store or not self.session.can_pass_lease_on:
            return False
        self.move_to(State.RELEASING)
        result = await backend.txn(Txn((self.held,), (Delete(self.key), *ops)))
        self.was_gone = not result.succeeded
        if self.was_gone:
            self.session.retire_lease()  # it may have been revoked
        self.end()
        return True

    def end(self) -> None:
        """Its key is gone, or goes with its lease."""
        self.move_to(State.RELEASED)
        self._forget()

    def _forget(self) -> None:
        self._holders.end(self)
        if self.session.has(self):  # the key may belong to a later claim
            self.session.forget(self.key)

    async def end_block(self, error: BaseException | None) -> None:
        """The block that holds the claim ends with `error`. Without one, raises a loss that the program has not seen.

        An orphaned session keeps the key for its successor.
        """
        if self.kept_until is not None:
            if not isinstance(error, Outlasted):  # otherwise a thread is still in the block, and will end it
                self.end_after_close(error)
        elif not self.left and not self.session.orphaned:
            await self._leave_block(error)
        if self.was_gone and error is None and not self.is_loss_known:
            raise self._loss_error(f"{self.what} is lost: its key was deleted")

    async def _leave_block(self, error: BaseException | None) -> None:
        # Before the release, because a failure of that counts as a loss too.
        must_raise_loss = not (error or self.is_leaving or self.is_loss_known)
        if must_raise_loss and (text := self._loss.text) is not None:
            lost = self._loss_error(text)
            await self.leave(error=lost)
            raise lost
        self.warn_if_lost(error)
        await self.leave(error=error)

    # -- while its client closes (../life/holders.py), and afterwards

    async def release_for_closer(self) -> None:
        self._loss.was_seen = True  # its holder has closed the client, and so expects that
        await self.abandon(ClientClosed())

    def keep(self) -> None:
        self._holders.discard(self)
        self.kept_until = expiry_of(self.session.lease)
        if self.is_leaving:  # its thread has just ended the block
            self._holders.end(self)
        else:
            LOG.warning("%s is still in use while its client closes, so it may stay until it expires", self.what)

    async def stop_renewing(self) -> None:
        session = self.session
        if session.lifetime.is_open and not session.orphaned:
            if is_own(session.lease):
                self._holders.kept_leases.add(self.lease_id)
            await session.orphan()

    def end_after_close(self, error: BaseException | None) -> None:
        """Its block ends without a client. Any thread may call this."""
        self._holders.end(self)
        if self.kept_until is None:  # the close has released it, as at the interpreter's exit or a node's failure
            is_lost = not self.session.orphaned
        else:
            is_lost = lease_expiry.now() >= self.kept_until
        if is_lost and error is None and not self.is_loss_known:
            raise self._loss_error(f"{self.what} is lost: its client was closed")
