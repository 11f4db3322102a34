"""A job that a consumer holds, and the ways in which its delivery ends. Programs hold a `Job` (job.py), which wraps this.

Invariants: only the holder of the claim acknowledges or moves a job, so at most one acknowledgement succeeds. Whatever
fails, a claim ends with its lease, and the job is then delivered again.
"""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple, cast

from trimaran.api.errors import ApiError
from trimaran_client.background.worker import described
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import is_outage, retry_during_outage
from trimaran_client.data.requests import Compare, Delete, Get, Key, Op, Put, Txn
from trimaran_client.data.values import KeyValue, RangePage, TxnResult
from trimaran_client.life.lifetime import NotOpen
from trimaran_client.life.timeouts import one_call
from trimaran_client.locks.inner_claim import InnerClaim
from trimaran_client.locks.inner_session import InnerSession
from trimaran_client.locks.states import State
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.job_keys import Failure, QueueKeys, RetryPolicy

#: The value of a claim after the acknowledgement. A consumer that has missed the response finds out from this.
_DONE: Final = b"done"


class JobLost(ApiError):
    """The consumer no longer has the job, because its lease has ended. Another consumer may be working on it."""


class JobPlace(NamedTuple):
    """Where a job is stored, and what decides its next key."""

    queue: QueueKeys
    id: bytes
    key: bytes
    policy: RetryPolicy


class InnerJob(InnerClaim):
    """A job as its delivery sees it. `claim` reads its `value` and its `attempt`."""

    #: The revision at which it got its place, and the lease that it was enqueued with.
    _placed_revision: int
    _own_lease: int

    def __init__(self, session: InnerSession, place: JobPlace) -> None:
        self.id = place.id.decode(errors="backslashreplace")
        super().__init__(session, place.queue.claims + place.id, JobLost, f"job {self.id}")
        self.value = b""
        self.attempt = 0
        self._keys = place.queue
        self._id = place.id
        self._place = place.key
        self._policy = place.policy
        self._attempts = place.queue.attempts + place.id
        #: The server refuses to move it, for example because that request is too large.
        self._is_stuck = False

    @property
    def is_settled(self) -> bool:
        return self.state is State.DONE or self.is_leaving

    def _check_unsettled(self) -> None:
        if self.is_settled:
            raise NotOpen(f"job {self.id} has already been acknowledged or released")
        if self.state is State.ACKNOWLEDGING:
            raise NotOpen(f"job {self.id} is already being acknowledged")

    # -- claiming it

    async def claim(self, backend: Backend) -> None:
        """Count an attempt, and read the job. It is released if another consumer was first, and waits if it needs `prepare`."""
        counter = self._attempts
        count = Txn((Key(counter).exists,), (Put(counter, keep_value=True),), (Put(counter),))
        result = await backend.txn(self._claiming(Get(counter), count, Get(counter), Get(self._place)))
        if not result.succeeded:
            self.move_to(State.RELEASED)
            return
        before, (attempts,), (stored,) = (each.kvs for each in result.results if isinstance(each, RangePage))
        self.value = stored.value
        self._placed_revision = stored.mod_revision
        self._own_lease = stored.lease
        self.attempt = _attempts_of(attempts)
        self.token_base = result.token_base
        self.created(result.revision)
        # A delivery that ends in order moves the job, so a count after its placing shows one that did not.
        was_abandoned = any(kv.mod_revision >= stored.mod_revision for kv in before)
        if self.attempt <= self._policy.attempts_max and not was_abandoned:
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
            earlier = _attempts_of(kv) - 1
            undo: Op = Delete(counter)
            if earlier:  # this put raises the version too
                undo = Put(counter, b"%d" % (kv.version + 1 - earlier))
            # Only if the claim's own transaction has written the counter last.
            is_counted = Key(self.key).create_revision == kv.mod_revision, Key(counter).mod_revision == kv.mod_revision
            await client.txn(compare=[is_claimed, *is_counted], success=[undo])

    async def prepare(self) -> bool:
        """Deal with an earlier delivery that left the job in its place. Returns whether to deliver it.

        It goes to the back of the queue now, because it may kill this consumer too.
        """
        is_dead = self.attempt > self._policy.attempts_max
        place = self._next_place(0, is_dead=is_dead)
        is_unchanged = Key(self.key).mod_revision == self.create_revision  # a write to the claim rejects a late move
        try:
            result = await self._move_abandoned(place, is_unchanged, is_dead=is_dead)
        except ApiError as error:
            if is_outage(self.backend, error):
                raise
            if is_dead:
                await self._park(error)
                return False
            return await self._locate(place, error)
        if result.succeeded and is_dead:
            self._log_death(self.attempt - 1)
        self._place = place
        self._placed_revision = result.revision
        return result.succeeded and not is_dead

    async def _move_abandoned(self, place: bytes, is_claimed: Compare, *, is_dead: bool) -> TxnResult:
        """A quota, a permission or the limit on a request's size may allow the move only without the reason."""
        client = self.session.client
        if is_dead:
            failure = Failure(
                self.attempt - 1, "its consumer stopped or lost its lease, or the error could not be stored"
            )
            try:
                return await client.do(self._move(place, is_claimed, failure))
            except ApiError as error:
                if is_outage(self.backend, error):
                    raise
        return await client.do(self._move(place, is_claimed))

    async def _locate(self, place: bytes, error: ApiError) -> bool:
        """Find the job after a failed move to `place`, which may have been applied. Returns whether to deliver it."""
        if not error.retry_safe:
            touch = Put(self.key, keep_lease=True)  # the move fails if it arrives after this
            result = await self.session.client.txn(compare=[self.held], success=[Get(place, keys_only=True), touch])
            if not result.succeeded:
                return False
            if moved := cast(RangePage, result.results[0]).kvs:
                self._place = place
                self._placed_revision = moved[0].mod_revision
                return True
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
            park = Put(self.key, place.removeprefix(self._keys.all), self._own_lease)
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

    # -- ending its delivery

    async def ack(self, ops: tuple[Op, ...] = (), spent_s: float = 0) -> None:
        self._check_unsettled()
        backend = self.session.client.backend
        self.move_to(State.ACKNOWLEDGING)
        try:
            with one_call(backend, f"acknowledging job {self.id}", spent_s), self.cancel_on_loss():
                is_done = await retry_during_outage(backend, partial(self._send_ack, backend, ops))
        finally:
            self.move_to(State.ACK_FAILED)  # no effect if the ack succeeded
        if not is_done:
            self.lose("its lease has ended")
            self.check()

    async def ack_directly(self, backend: Backend) -> None:
        """Try once. If that fails, the end of the block repeats it."""
        self.move_to(State.ACKNOWLEDGING)
        try:
            await self._send_ack(backend, ())
        finally:
            self.move_to(State.HELD)  # no effect if the ack succeeded

    async def _send_ack(self, backend: Backend, ops: tuple[Op, ...]) -> bool:
        writes = Delete(self._place), Delete(self._attempts), Put(self.key, _DONE, keep_lease=True), *ops
        result = await backend.txn(Txn((self.held, Key(self.key).value != _DONE), writes, (Get(self.key),)))
        is_done = result.succeeded
        if not is_done:  # an earlier attempt may have been applied
            found = cast(RangePage, result.results[0]).kvs
            is_done = any(kv.lease == self.lease_id and kv.value == _DONE for kv in found)
        if is_done:
            self.move_to(State.DONE)
        return is_done

    async def release(self) -> None:
        self._check_unsettled()
        if self._is_stuck or self.attempt >= self._policy.attempts_max:  # it must not come back immediately
            await self._fail("its consumer released it")
        else:
            await self.leave()

    async def end_block(self, error: BaseException | None) -> None:
        """Called when the block ends with `error`. The caller then ends the claim."""
        if self.is_settled:
            return
        if error is None and self.state is State.HELD:
            await self.ack()
        elif error is None:  # the body has caught the error of its own `ack`
            self.check()
            await self._fail("its acknowledgement failed")
        elif isinstance(error, Exception) or self._is_stuck:  # otherwise it was cancelled, and needs no delay
            await self._fail(described(error).removesuffix(": "))

    async def _fail(self, reason: str) -> None:
        """Schedule the next attempt, or make the job a dead letter."""
        if self.lost:  # another consumer may have it
            self.move_to(State.RELEASING)
            return
        is_dead = self.attempt >= self._policy.attempts_max
        place = self._next_place(self._policy.delay_after_s(self.attempt), is_dead=is_dead)
        try:
            result = await self.leave(self._move(place, self.held, Failure(self.attempt, reason)))
        except ApiError as error:
            LOG.warning("job %s could not be moved to %r, and waits for its lease to end: %s", self.id, place, error)
            await self.session.orphan()  # it must not come back in a tight loop
        else:
            was_moved = result and result.results[0]
            if is_dead and was_moved:
                self._log_death(self.attempt)

    def _next_place(self, delay_s: float, *, is_dead: bool) -> bytes:
        if is_dead:
            return self._keys.dead + self._id
        return self._keys.retry(self._id, SYSTEM.unix_time(), delay_s)

    def _move(self, place: bytes, is_claimed: Compare, failure: Failure | None = None) -> Txn:
        """Build the transaction that moves the job. It has no effect once the job is acknowledged or deleted."""
        ops: list[Op] = [Put(place, self.value, self._own_lease)]
        if place != self._place:
            ops.append(Delete(self._place))
        if place.startswith(self._keys.dead):
            ops.append(Delete(self._attempts))
            if failure is not None:
                ops.append(Put(self._keys.errors + self._id, failure.encode(), self._own_lease))
        return Txn((is_claimed, Key(self._place).mod_revision == self._placed_revision), tuple(ops))

    def _log_death(self, attempts: int) -> None:
        LOG.warning("job %s is a dead letter under %r after attempt %d", self.id, self._keys.dead, attempts)


def _attempts_of(counter: KeyValue) -> int:
    """A version cannot decrease, so the value says how many of the writes do not count."""
    uncounted = int(counter.value) if counter.value.isdigit() else 0
    return counter.version - uncounted
