"""A job that a consumer holds, and the ways in which its delivery ends. Programs hold a `Job` (job.py), which wraps this.

Invariants: only the latest delivery acknowledges or moves a job, so at most one acknowledgement succeeds. Whatever fails, a
claim ends with its lease, and the job is then delivered again. A delivery that ends in order writes the job's key, so an
attempt that was counted after that key's last write was *abandoned*.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, cast

import anyio

from trimaran.api.errors import ApiError, NoSpace
from trimaran_client.background.worker import described
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import RETRY_S, is_outage, retry_during_outage
from trimaran_client.data.requests import Delete, Get, Key, Op, Put, Txn
from trimaran_client.data.values import KeyValue, PutResult, RangePage, TxnResult
from trimaran_client.life.lifetime import NotOpen
from trimaran_client.life.timeouts import CLEAN_UP_S, deadline, one_call
from trimaran_client.locks.inner_claim import KEY_DELETED, InnerClaim
from trimaran_client.locks.inner_session import InnerSession
from trimaran_client.locks.states import State
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.job_keys import DONE, Failure, QueueKeys, RetryPolicy, Waiting, check_delay
from trimaran_client.queues.stored_job import Notes, StoredJob, attempts_of, touching, uncounting

_WHY_LEASES_END: Final = "was paused, was cut off, or held the GIL for longer than ttl_s"
ABANDONED: Final = f"its process died, {_WHY_LEASES_END}; or its error could not be stored"


class JobLost(ApiError):
    """The consumer no longer has the job, because its lease has ended. Another consumer may be working on it."""


class JobPlace(NamedTuple):
    """Where a job is stored, and what decides its next key."""

    queue: QueueKeys
    waiting: Waiting
    notes: Notes
    policy: RetryPolicy


class InnerJob(InnerClaim):
    """A job as its delivery sees it. `claim` reads its `value` and its `attempt`."""

    _stored: StoredJob
    #: Set by its delivery.
    is_stopping: Callable[[], bool]

    def __init__(self, session: InnerSession, place: JobPlace) -> None:
        self._id = place.waiting.id
        self.id = self._id.decode()
        super().__init__(session, place.queue.claims + self._id, JobLost, f"job {self.id}")
        self.value = b""
        self.attempt = 0
        #: Its new place, if `prepare` has moved it for an immediate delivery.
        self.moved_to: Waiting | None = None
        #: The program may have skipped a part of the work because of a loss, without having asked for that.
        self.is_guarded = False
        self.is_finished = False
        self._keys = place.queue
        self._place = place.waiting.key
        self._notes = place.notes
        self._policy = place.policy
        self._receipt = place.queue.receipt(self.lease_id)
        self._attempts = place.queue.attempts + self._id
        #: The server refuses to move it, for example because that request is too large.
        self._is_stuck = False
        self._has_timed_out = False
        self._needs_preparing = False

    @property
    def is_settled(self) -> bool:
        return self.state is State.DONE or self.is_leaving

    def _check_unsettled(self) -> None:
        if self._has_timed_out:
            self.check()
        if self.is_settled:
            raise NotOpen(f"job {self.id} has already been acknowledged, released or deferred")
        if self.state is State.ACKNOWLEDGING or self.is_deleting_key:
            raise NotOpen(f"job {self.id} is already being acknowledged")

    def lose(self, text: str) -> None:
        super().lose("it was cancelled, or its lease has ended" if text == KEY_DELETED else text)
        if self._loss.is_cancelling:  # the program may swallow that cancellation
            self.is_guarded = True

    # -- claiming it

    async def claim(self, backend: Backend) -> None:
        """Count an attempt, and read the job. It is released if another consumer was first, and waits if it needs `prepare`."""
        counter = self._attempts
        count = Txn((Key(counter).exists,), (Put(counter, prev_kv=True, keep_value=True),), (Put(counter),))
        result = await backend.txn(self._claiming(count, Get(self._place)))
        if not result.succeeded:
            self.move_to(State.RELEASED)
            return
        _, counting, (kv,) = cast("tuple[PutResult, TxnResult, RangePage]", result.results)
        before = cast(PutResult, counting.results[0]).prev_kv or KeyValue(counter)
        counted = KeyValue(counter, before.value, mod_revision=result.revision, version=before.version + 1)
        self._stored = StoredJob(self._keys, self._id, kv, counted, self._notes)
        self.value = kv.value
        self.attempt = self._stored.attempt
        self.token_base = result.token_base
        was_abandoned = before.mod_revision > kv.mod_revision
        self._needs_preparing = was_abandoned or self.attempt > self._policy.attempts_max
        self.created(result.revision)
        if not self._needs_preparing:
            self.move_to(State.HELD)

    def _claiming(self, *ops: Op) -> Txn:
        return Txn((Key(self._place).exists, Key(self.key).missing), (Put(self.key, b"", self.lease_id), *ops))

    async def uncount_attempt(self) -> None:
        """Undo the counting of `claim`. Can be repeated."""
        client = self.session.client
        counter = self._attempts
        is_claimed = Key(self.key).lease == self.lease_id
        if self.state is State.CREATING:  # that request may still be on its way: an uncounted claim makes it fail
            await client.do(self._claiming())
        result = await client.txn(compare=[is_claimed], success=[Get(counter)])
        if not result.succeeded:
            return
        for kv in cast(RangePage, result.results[0]).kvs:
            undo = [uncounting(kv)]
            # WAITING alone proves nothing: `claim` passes through it on the way to HELD.
            was_abandoned = self._needs_preparing and self.state is State.WAITING
            if attempts_of(kv) > 1 and not was_abandoned:  # the counter stays, and must not look like an abandonment
                undo.append(touching(self._place))
            # Only if the claim's own transaction has written the counter last.
            is_counted = Key(self.key).create_revision == kv.mod_revision, Key(counter).mod_revision == kv.mod_revision
            await client.txn(compare=[is_claimed, *is_counted], success=undo)

    # -- after an abandoned delivery

    async def prepare(self) -> bool:
        """Move the job instead of delivering it, because it may kill this consumer too. Returns True if it cannot be moved.

        This claim then does not count. The first time, the job is due at once, because most workers die for other reasons.
        """
        failure = Failure(self.attempt - 1, ABANDONED, self._notes.abandonments + 1)
        is_dead = self.attempt > self._policy.attempts_max
        delay_s = 0.0
        if failure.abandonments > 1:
            delay_s = self._policy.delay_after_s(self.attempt - 1)
        place = self._next_place(delay_s, is_dead=is_dead)
        try:
            result = await self._move_abandoned(self._stored.moves(place, failure, uncounts=not is_dead))
        except ApiError as error:
            if is_outage(self.backend, error):
                raise
            if is_dead:
                await self._park(error)
                return False
            return await self._locate(place, error)
        if not (result.succeeded and result.results[0]):
            return False
        if is_dead:
            self._log_death(failure)
            return False
        text = "job %s of %r was abandoned in attempt %d, and is delivered again in %g s: its process died, %s"
        LOG.warning(text, self.id, self._keys.name, self.attempt - 1, delay_s, _WHY_LEASES_END)
        if not delay_s:
            self.moved_to = Waiting(result.revision, place, self._id)
        return False

    async def _move_abandoned(self, moves: tuple[Txn, Txn]) -> TxnResult:
        client = self.session.client
        is_unchanged = Key(self.key).mod_revision == self.create_revision  # a write to the claim rejects a late move
        with_notes, without_notes = moves
        try:
            return await client.txn(compare=[is_unchanged], success=[with_notes])
        except ApiError as error:
            if is_outage(self.backend, error) or not error.retry_safe:
                raise
        return await client.txn(compare=[is_unchanged], success=[without_notes])

    async def _locate(self, place: bytes, error: ApiError) -> bool:
        """Find the job after a failed move to `place`, which may have been applied. Returns whether to deliver it."""
        if not error.retry_safe:
            touch = Put(self.key, keep_lease=True)  # the move fails if it arrives after this
            result = await self.session.client.txn(compare=[self.held, self._stored.is_in_place], success=[touch])
            if not result.succeeded:  # it is lost, or was moved after all
                return False
        LOG.warning("job %s could not be moved to %r, and is delivered again: %s", self.id, place, error)
        self._is_stuck = True
        return True

    async def _park(self, refusal: ApiError) -> None:
        """Make the job a dead letter in place: detach its claim from this consumer's lease, so no one takes it.

        If that is refused too, the claim stays until its lease expires, so that the jobs behind it are taken meanwhile.
        """
        client = self.session.client
        place = self._place
        try:
            park = Put(self.key, place.removeprefix(self._keys.all), self._stored.kv.lease)
            result = await client.txn(compare=[self.held, Key(place).exists], success=[park])
            if not result.succeeded:
                return  # it is lost, or was moved after all
            LOG.warning("job %s is a dead letter, but could not be moved from %r: %s", self.id, place, refusal)
        except ApiError as error:
            if is_outage(self.backend, error):
                raise
            LOG.warning("job %s could not be made a dead letter, and is skipped: %s", self.id, error)
            await self.session.orphan()
        self.end()

    # -- acknowledging it

    async def ack(self, ops: tuple[Op, ...]) -> None:
        self._check_unsettled()
        await self._ack(ops, 0)

    async def ack_at_end(self, spent_s: float) -> None:
        """Its block has succeeded, and it is still held."""
        if self._has_timed_out:
            self.check()
        await self._ack((), spent_s)

    async def _ack(self, ops: tuple[Op, ...], spent_s: float) -> None:
        # A program that knows of the loss may have stopped early, and then expects another delivery.
        may_be_late = not (self.is_loss_known or self.is_guarded)
        self.move_to(State.ACKNOWLEDGING)
        try:
            await self._ack_while_held(ops, spent_s)
        except JobLost as lost:
            if not (may_be_late and await self._ack_late(ops, lost)):
                raise
        finally:
            self.move_to(State.ACK_FAILED)  # no effect if the ack succeeded

    def end_claim_with_ack(self) -> None:
        """Save a write: the acknowledgement will delete the claim, and leave a receipt. Its block must have ended."""
        self.is_deleting_key = True

    async def _ack_while_held(self, ops: tuple[Op, ...], spent_s: float) -> None:
        backend = self.session.client.backend
        with one_call(backend, f"acknowledging job {self.id}", spent_s), self.cancel_on_loss():
            is_done = await retry_during_outage(backend, partial(self._send_ack, backend, ops))
        if not is_done:
            self.lose(KEY_DELETED)
            self.check()

    async def _ack_late(self, ops: tuple[Op, ...], lost: JobLost) -> bool:
        """Try once to finish a job whose claim is lost. That succeeds if no other delivery has begun."""
        if not self._is_of_this_store:  # its revisions mean nothing there
            return False
        stored = self._stored
        request = Txn((stored.is_latest_delivery, stored.is_in_place), (*stored.removal(), *ops))
        try:
            with deadline(self.backend, CLEAN_UP_S, "no response"):
                result = await self.backend.txn(request)
        except ApiError as error:
            lost.add_note(f"a late acknowledgement has failed: {error}")
            return False
        if result.succeeded:
            self._finish()
            LOG.warning(
                "job %s was finished only after it had been lost: perhaps its process %s", self.id, _WHY_LEASES_END
            )
        return result.succeeded

    async def ack_directly(self, backend: Backend) -> None:
        """Try once. If that fails, the end of the block repeats it."""
        if self.state is not State.HELD or self._loss.happened:
            return
        self.move_to(State.ACKNOWLEDGING)
        try:
            await self._send_ack(backend, ())
        finally:
            self.move_to(State.HELD)  # no effect if the ack succeeded

    async def _send_ack(self, backend: Backend, ops: tuple[Op, ...]) -> bool:
        if self.is_deleting_key:
            with suppress(NoSpace):  # a quota may refuse the receipt, which is a new key
                return await self._write_ack(backend, self._receipt, (Delete(self.key), *ops))
        return await self._write_ack(backend, self.key, ops)

    async def _write_ack(self, backend: Backend, mark: bytes, ops: tuple[Op, ...]) -> bool:
        writes = *self._stored.removal(), Put(mark, DONE, self.lease_id), *ops
        marks = (self.key, self._receipt) if self.is_deleting_key else (self.key,)
        result = await backend.txn(Txn((self.held, Key(self.key).value != DONE), writes, tuple(map(Get, marks))))
        written = [mark]
        if not result.succeeded:  # an earlier attempt may have been applied
            pages = cast("tuple[RangePage, ...]", result.results)
            written = [kv.key for page in pages for kv in page if self._is_own_mark(kv)]
        if written:
            self._finish()
        if self._receipt in written:
            self.end()
        return bool(written)

    def _is_own_mark(self, kv: KeyValue) -> bool:
        """An older one is from the lease's previous job."""
        return kv.lease == self.lease_id and kv.value == DONE and kv.mod_revision > self.create_revision

    def _finish(self) -> None:
        self.is_finished = True
        self.move_to(State.DONE)

    async def leave_finished(self, backend: Backend, *, may_have_receipt: bool) -> bool:
        """Try once to delete what finished jobs have left on its lease. Returns whether its claim is gone."""
        if self.left:
            return True
        ops = [Delete(self._receipt)] if may_have_receipt else []
        return await self.leave_directly(backend, *ops)

    # -- giving it back

    async def release(self) -> None:
        self._check_unsettled()
        if self._is_stuck or self.attempt >= self._policy.attempts_max:  # it must not come back immediately
            await self._fail("its consumer released it")
        else:
            await self._leave_with(self._making_way())

    async def defer(self, delay_s: float) -> None:
        check_delay(delay_s)
        self._check_unsettled()
        place = self._next_place(max(delay_s, 0), is_dead=False)
        try:
            await self._leave_with(self._stored.moves(place, None, uncounts=True))
        except ApiError:
            await self._keep_claim()
            raise
        if self.was_gone:
            self.lose(KEY_DELETED)
            self.check()

    async def end_block(self, error: BaseException | None) -> None:
        """Called when the block ends with `error`. The caller then ends the claim."""
        if self._has_timed_out and error is None:
            self.check()
        if self.is_settled:
            return
        if error is None and self.state is State.HELD:
            await self.ack_at_end(0)
        elif error is None:  # the body has caught the error of its own `ack`
            self.check()
            await self._fail("its acknowledgement failed")
        elif isinstance(error, Exception) or self._is_stuck:
            await self._fail(described(error).removesuffix(": "))
        elif not self.lost:  # it was cancelled, and needs no delay
            await self.abandon(error, self._making_way()[0])

    async def limit_time(self, limit_s: float, began: float) -> None:
        """Fail the job when its time is up. This runs beside the program, which may hang in a thread."""
        await anyio.sleep(max(0, began + limit_s - SYSTEM.monotonic()))
        while self.state is State.ACKNOWLEDGING:  # noqa: ASYNC110  # the ack has a timeout of its own
            await anyio.sleep(RETRY_S)
        if self.is_settled:
            return
        reason = f"it took longer than time_limit_s, {limit_s:g} s"
        LOG.warning("job %s of %r has failed in attempt %d: %s", self.id, self._keys.name, self.attempt, reason)
        self._has_timed_out = True
        self.lose(reason)
        await self._retry_later(reason)

    async def _fail(self, reason: str) -> None:
        if self.lost:  # another consumer may have it
            self.move_to(State.RELEASING)
        else:
            await self._retry_later(reason)

    async def _retry_later(self, reason: str) -> None:
        """Schedule the next attempt, or make the job a dead letter."""
        is_dead = self.attempt >= self._policy.attempts_max
        place = self._next_place(self._policy.delay_after_s(self.attempt), is_dead=is_dead)
        failure = Failure(self.attempt, reason, self._notes.abandonments)
        try:
            result = await self._leave_with(self._stored.moves(place, failure))
        except ApiError as error:
            LOG.warning("job %s could not be moved to %r, and waits for its lease to end: %s", self.id, place, error)
            await self._keep_claim()
        else:
            was_moved = result and result.results[0]
            if is_dead and was_moved:
                self._log_death(failure)

    def _making_way(self) -> Sequence[Txn]:
        """For a job that is due again at once. It keeps its place only after its first attempt."""
        on_full_store = Txn()  # the job then counts as abandoned
        if self.attempt == 1:
            return touching(self._place), on_full_store
        return *self._stored.moves(self._next_place(0, is_dead=False), None), on_full_store

    async def _leave_with(self, alternatives: Sequence[Txn]) -> TxnResult | None:
        """End the claim, with the first of these writes that the server does not refuse."""
        for preferred in alternatives[:-1]:
            try:
                return await self.leave(last_ops=(preferred,))
            except NoSpace:  # the write that fills a store may be applied all the same, and the next then does nothing
                continue
            except ApiError as error:
                if is_outage(self.backend, error) or not error.retry_safe:
                    raise
        return await self.leave(last_ops=(alternatives[-1],))

    async def _keep_claim(self) -> None:
        """Let the claim last until its lease ends, so that a job that cannot be moved does not come back in a tight loop."""
        if self.session.lifetime.is_open:
            await self.session.orphan()

    def _next_place(self, delay_s: float, *, is_dead: bool) -> bytes:
        if is_dead:
            return self._keys.dead + self._id
        return self._keys.retry(self._id, SYSTEM.unix_time(), delay_s)

    def _log_death(self, failure: Failure) -> None:
        text = "job %s of %r is a dead letter after attempt %d: %r"
        LOG.warning(text, self.id, self._keys.name, failure.attempts, failure.error)
