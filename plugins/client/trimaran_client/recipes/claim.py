"""A claim: a key with a session's lease, whose create revision is its place in a queue.

Creates, watches and deletes such keys, so that a cancelled, rejected or timed-out attempt leaves no key behind.
A lock or a leadership is a claim that has become the first.

Invariants: after a failed `enter`, or after `leave`, the key is deleted; if the server could not be reached, the
session keeps trying. `check` fails from the moment at which the key may be gone: when its deletion is requested, or the
lease's time has passed. A claim whose key was deleted is lost permanently, even if another client creates it again.
Source: etcd client/v3/concurrency/mutex.go, election.go and client/v3/experimental/recipes/key.go (keys and their
order).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import anyio
import anyio.lowlevel

from trimaran.api.errors import ApiError, LeaseNotFound
from trimaran_client.lifetime import NotOpen
from trimaran_client.recipes.deadline import first_of
from trimaran_client.recipes.loss import Loss
from trimaran_client.recipes.session import SessionLost
from trimaran_client.recipes.shielded import ShieldedCall
from trimaran_client.recipes.waiting import until_deleted, until_first
from trimaran_client.requests import Compare, Delete, Get, Key, Op, Put, SortBy, Txn
from trimaran_client.system import SYSTEM
from trimaran_client.timeouts import left_s, one_call
from trimaran_client.values import KeyValue, RangePage, TxnResult

if TYPE_CHECKING:
    from trimaran_client.recipes.session import Session

T = TypeVar("T")


class Claim:
    """A place in a queue. `lost_error` is the error class for its loss, `what` its name in error messages."""

    def __init__(
        self, session: Session, key: bytes, create_revision: int, lost_error: type[ApiError], what: str
    ) -> None:
        self.session = session
        self.key = key
        self.create_revision = create_revision
        self.left = False
        self._what = what
        self._is_leaving = False
        self._loss = Loss(lost_error, self._expired)
        self._watching = anyio.CancelScope()
        session.add(self, self._watch)

    @property
    def held(self) -> Compare:
        """True as long as the claim is held: for transactions that must not run without it."""
        return Key(self.key).create_revision == self.create_revision

    @property
    def fencing_token(self) -> int:
        """The create revision: higher for each later holder."""
        return self.create_revision

    @property
    def lost(self) -> bool:
        return self._loss.happened

    async def wait_lost(self) -> None:
        self._check_not_left()
        await self._loss.wait()

    def check(self) -> None:
        self._check_not_left()
        self._loss.check()

    def cancel_on_loss(self) -> AbstractContextManager[anyio.CancelScope]:
        self._check_not_left()
        return self._loss.cancelling()

    def _check_not_left(self) -> None:
        if (self.left or self._is_leaving) and not self.lost:
            raise NotOpen(f"{self._what} is no longer held: it was released")

    def _expired(self) -> str | None:
        text = None if self.left else self.session.expired()
        return text and f"{self._what} is lost: its {text}"

    def session_lost(self, text: str) -> None:
        self._loss.report(f"{self._what} is lost: its {text}")

    def lose(self, text: str) -> None:
        self._loss.report(f"{self._what} is lost: {text}")

    async def wait_first(self, prefix: bytes, *, by: SortBy = "create_revision") -> None:
        """Wait until no earlier key exists under `prefix`. Raises the claim's error as soon as it is lost."""
        await self.wait_turn(partial(until_first, self.session.client, prefix, self.create_revision, by=by))

    async def wait_turn(self, wait: Callable[[], Awaitable[None]]) -> None:
        """Call `wait`, and confirm that the claim still exists afterwards."""
        with self._loss.cancelling():
            await wait()
            # This key's own watch may lag behind the watch of the other keys.
            kv = await self.session.client.get(self.key)
            if kv is None or kv.create_revision != self.create_revision:
                self.lose("its key was deleted while waiting")
        self._loss.check()

    async def leave(self) -> None:
        """Delete the key, even if cancelled. Raises ApiError; it can then be called again."""
        await self._leave()

    async def _leave(self, *ops: Op) -> TxnResult:
        """`ops` run in the same transaction, if the claim is still held. With them, a failure is not retried."""
        self._loss.notice()
        self._watching.cancel()
        was_leaving, self._is_leaving = self._is_leaving, True
        delete = partial(self.session.client.txn, compare=[self.held], success=[*ops, Delete(self.key)])
        deletion = ShieldedCall(delete)
        try:
            return await deletion.run()
        finally:
            if deletion.result is not None:
                self.left = True
            elif not self.left:
                self.lose("its release may have been applied")
            if not was_leaving:  # afterwards, the key may belong to another claim
                self.session.forget(self.key)
                if not self.left and not ops:
                    self.session.delete_later(self.key, delete)

    async def end_block(self, error: BaseException | None) -> None:
        """The block that holds the claim ends with `error`. An orphaned session keeps the key for its successor."""
        if self.left or self.session.orphaned:
            return
        if error is None:
            await self.leave()
        else:
            await self.abandon(error)

    async def abandon(self, error: BaseException) -> None:
        """Call `leave` while `error` is raised; a failure of `leave` becomes a note and does not replace `error`."""
        try:
            await self.leave()
        except ApiError as failed:
            error.add_note(f"{self._what}: its key could not be deleted yet ({failed!r})")

    async def _watch(self) -> None:
        with self._watching:
            try:
                kv = KeyValue(self.key, create_revision=self.create_revision)
                await until_deleted(self.session.client, kv, self.create_revision)
            except ApiError as error:
                self.lose(f"its key can no longer be watched ({error})")
            else:
                self.lose("its key was deleted")


@dataclass(frozen=True, slots=True)
class Entered:
    """`first` is the oldest key under the prefix; `found` is this claim's own key if it already existed."""

    claim: Claim
    first: KeyValue
    found: KeyValue | None


async def enter(
    session: Session, prefix: bytes, value: bytes, lost_error: type[ApiError], what: str, *, only_first: bool = False
) -> Entered | None:
    """Queue under `prefix`, with the same key as Go's clients: the lease's id in hex. An existing key is reused.

    With `only_first`, the key is created only if there is no other key; otherwise the result is None.
    """
    key = prefix + b"%x" % session.lease_id
    first = first_of(prefix)
    compare = [(Key.prefix(prefix) if only_first else Key(key)).create_revision == 0]
    request = Txn(tuple(compare), (Put(key, value, session.lease_id), first), (Get(key), first))

    async def make() -> Entered | None:
        result = await _until_known(session, request)
        oldest = _only(result, 1)
        if result:
            assert oldest is not None
            revision, found = result.revision, None
        else:
            found = _only(result, 0)
            if found is None or oldest is None or (only_first and oldest.key != key):
                return None
            revision = found.create_revision
        return Entered(Claim(session, key, revision, lost_error, what), oldest, found)

    return await _reserved(session, key, make)


async def enter_unique(session: Session, prefix: bytes, lost_error: type[ApiError], what: str) -> Claim:
    """Queue under `prefix` with a unique key, the time in nanoseconds. A session may have several."""
    claim, _ = await enter_unique_and_read(session, prefix, lost_error, what, ())
    return claim


async def enter_unique_and_read(
    session: Session, prefix: bytes, lost_error: type[ApiError], what: str, reads: tuple[Get, ...]
) -> tuple[Claim, TxnResult | None]:
    """Like `enter_unique`, in a transaction that ends with `reads`. Its result is None if the response was lost."""
    while True:
        # A coarse clock returns the same time repeatedly.
        key = prefix + b"/%d" % (SYSTEM.unix_time_ns() + next(SYSTEM.serial_numbers))
        made = await _reserved(session, key, partial(_make_unique, session, key, lost_error, what, reads))
        if made is not None:
            return made


async def _make_unique(
    session: Session, key: bytes, lost_error: type[ApiError], what: str, reads: tuple[Get, ...]
) -> tuple[Claim, TxnResult | None] | None:
    request = Txn((Key(key).version == 0,), (Put(key, b"", session.lease_id), *reads), (Get(key),))
    result = await _until_known(session, request)
    if result:
        return Claim(session, key, result.revision, lost_error, what), result
    found = _only(result, 0)
    if found is None or found.lease != session.lease_id:
        return None  # another client created it in the same nanosecond
    return Claim(session, key, found.create_revision, lost_error, what), None


async def _reserved(session: Session, key: bytes, make: Callable[[], Awaitable[T | None]]) -> T | None:
    """Create a claim on `key`. If that fails, make sure that no key remains."""
    with one_call(session.client.backend, f"creating {key.decode(errors='backslashreplace')}"):
        await session.until_cleared(key)
        return await _create(session, key, make)


async def _create(session: Session, key: bytes, make: Callable[[], Awaitable[T | None]]) -> T | None:
    session.check()
    lease_id = session.lease_id
    session.reserve(key)
    made = None
    try:
        made = await make()
    except LeaseNotFound:
        if lease_id == session.lease_id:
            session.lose()
        raise SessionLost(f"the session's lease {lease_id:x} no longer exists") from None
    except BaseException as error:
        await _remove(session, key, lease_id, error)
        raise
    finally:
        if made is None:
            session.forget(key)
    return made


async def _until_known(session: Session, request: Txn) -> TxnResult:
    """Retry the request, which must be idempotent, until its result is known. Can be cancelled between attempts."""
    lease_id = session.lease_id
    while True:
        await anyio.lowlevel.checkpoint_if_cancelled()
        try:
            result = await ShieldedCall(partial(session.client.backend.txn, request)).run()
        except TimeoutError:
            if left_s() <= 0:
                raise
        else:
            if session.lease_id != lease_id:  # another task has restarted the session, which revoked the lease
                raise LeaseNotFound
            return result


async def _remove(session: Session, key: bytes, lease_id: int, error: BaseException) -> None:
    """Delete the session's key, if it exists."""

    async def delete_version(create_revision: int) -> TxnResult:
        compare = [Key(key).create_revision == create_revision]
        return await session.client.txn(compare=compare, success=[Delete(key)], failure=[Get(key)])

    async def delete() -> TxnResult:
        # Only by revision: a request that is applied late must not delete the key of the next attempt. The first
        # request only finds the revision, but as a write it cannot overtake a creation that is already in the log.
        result = await delete_version(0)
        found = None if result else _only(result, 0)
        return await delete_version(found.create_revision) if found and found.lease == lease_id else result

    deletion = ShieldedCall(delete)
    try:
        await deletion.run()
    except ApiError as failed:
        error.add_note(f"{key!r} may have been created, and could not be deleted yet ({failed!r})")
    finally:
        if deletion.result is None:
            session.delete_later(key, delete)


def _only(result: TxnResult, index: int) -> KeyValue | None:
    page = result.results[index]
    assert isinstance(page, RangePage)
    return page.kvs[0] if page.kvs else None
