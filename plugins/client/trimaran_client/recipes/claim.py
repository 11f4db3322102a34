"""A claim: a key with a session's lease, whose create revision is its place in a queue.

Creates, watches and deletes such keys, so that a cancelled, rejected or timed-out attempt leaves no key behind.
A lock or a leadership is a claim that has become the first.

Invariants: after a failed `enter`, or after `leave`, the key is deleted, or expires with the lease if the server could
not be reached. A claim whose key was deleted is lost permanently, even if another client creates the key again.
Source: etcd client/v3/concurrency/mutex.go, election.go and client/v3/experimental/recipes/key.go (keys and their
order).
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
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
from trimaran_client.requests import Compare, Delete, Get, Key, Put, SortBy, Txn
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
        self._loss = Loss(lost_error)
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
        if self.left and not self.lost:
            raise NotOpen(f"{self._what} is no longer held: it was released")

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
        """Delete the key, even if cancelled. Raises ApiError or TimeoutError; it can then be called again."""
        self._watching.cancel()
        deletion = ShieldedCall(lambda: self.session.client.txn(compare=[self.held], success=[Delete(self.key)]))
        try:
            await deletion.run()
        finally:
            if deletion.result is not None:
                self.left = True
                self.session.forget(self.key)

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
        except (ApiError, TimeoutError) as failed:
            self.session.forget(self.key)
            error.add_note(
                f"{self._what}: its key could not be deleted ({failed!r}); it expires with the session's lease"
            )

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
        result = await _until_known(lambda: session.client.backend.txn(request))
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
    while True:
        key = prefix + b"/%d" % time.time_ns()
        claim = await _reserved(session, key, partial(_make_unique, session, key, lost_error, what))
        if claim is not None:
            return claim


async def _make_unique(session: Session, key: bytes, lost_error: type[ApiError], what: str) -> Claim | None:
    request = Txn((Key(key).version == 0,), (Put(key, b"", session.lease_id),), (Get(key),))
    result = await _until_known(lambda: session.client.backend.txn(request))
    if result:
        return Claim(session, key, result.revision, lost_error, what)
    found = _only(result, 0)
    if found is None or found.lease != session.lease_id:
        return None  # another client created it in the same nanosecond
    return Claim(session, key, found.create_revision, lost_error, what)


async def _reserved(session: Session, key: bytes, make: Callable[[], Awaitable[T | None]]) -> T | None:
    """Create a claim on `key`. If that fails, make sure that no key remains."""
    session.check()
    session.reserve(key)
    made = None
    try:
        made = await make()
    except LeaseNotFound:
        session.lose()
        raise SessionLost(f"the session's lease {session.lease_id:x} no longer exists") from None
    except BaseException as error:
        await _remove(session, key, error)
        raise
    finally:
        if made is None:
            session.forget(key)
    return made


async def _until_known(call: Callable[[], Awaitable[TxnResult]]) -> TxnResult:
    """Retry the call, which must be idempotent, until its result is known. Can be cancelled between attempts."""
    while True:
        await anyio.lowlevel.checkpoint_if_cancelled()
        try:
            return await ShieldedCall(call).run()
        except TimeoutError:
            continue


async def _remove(session: Session, key: bytes, error: BaseException) -> None:
    """Delete the session's key, if it exists."""
    compare: Sequence[Compare] = [Key(key).lease == session.lease_id]
    try:
        await ShieldedCall(lambda: session.client.txn(compare=compare, success=[Delete(key)])).run()
    except (ApiError, TimeoutError) as failed:
        error.add_note(f"{key!r} could not be deleted ({failed!r}); if created, it expires with the session's lease")


def _only(result: TxnResult, index: int) -> KeyValue | None:
    page = result.results[index]
    assert isinstance(page, RangePage)
    return page.kvs[0] if page.kvs else None
