"""Recipes for threads: barriers, transactional memory, ordered reads, snapshots. Locks are in sessions.py."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from trimaran_client.blocking.acquisitions import acquiring, releasing
from trimaran_client.blocking.adapters import (
    Adapter,
    ContextAdapter,
    adapted,
    binding_of,
    blocking,
    inner_of,
    on_thread,
    portal_of,
)
from trimaran_client.blocking.callbacks import call_with
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.sessions import BlockingSession
from trimaran_client.blocking.waiting import call_in
from trimaran_client.data.kinds import check_blocking
from trimaran_client.data.requests import KeyLike
from trimaran_client.recipes.barrier import Barrier
from trimaran_client.recipes.double_barrier import DoubleBarrier
from trimaran_client.recipes.ordering import ordered
from trimaran_client.recipes.snapshot import SavedSnapshot, SnapshotEncoder, SnapshotProgress, save_snapshot
from trimaran_client.recipes.tracing import traced
from trimaran_client.recipes.transactional import ATTEMPTS_MAX, Isolation, Transaction, stm

if TYPE_CHECKING:
    from opentelemetry.trace import TracerProvider

T = TypeVar("T")


class BlockingBarrier(Adapter[Barrier]):
    """Makes processes wait from the time that one calls `hold` until any calls `release`.

    >>> migrating = trimaran.recipes.BlockingBarrier(store, "barriers/migration")
    >>> migrating.hold()
    >>> migrating.release()
    >>> migrating.wait(timeout_s=60)  # in the other processes
    """

    def __init__(self, client: BlockingClient, name: KeyLike) -> None:
        check_blocking(client)
        self._binding = binding_of(client).view(lambda inner: Barrier(inner, name))

    hold = acquiring(Barrier.hold)
    release = releasing(Barrier.release)
    wait = blocking(Barrier.wait)


class BlockingDoubleBarrier(ContextAdapter[DoubleBarrier], Adapter[DoubleBarrier]):
    """Makes `count` processes enter a block together, and leave it together. It also has `enter` and `leave`.

    >>> with store.session() as session, trimaran.recipes.BlockingDoubleBarrier(session, "barriers/phase", count=1):
    ...     print("all have arrived")
    all have arrived

    Entering raises BarrierFull if `count` others are already inside.
    """

    def __init__(self, session: BlockingSession, name: KeyLike, count: int) -> None:
        check_blocking(session)
        super().__init__(portal_of(session), DoubleBarrier(inner_of(session), name, count))

    enter = acquiring(DoubleBarrier.enter)
    leave = releasing(DoubleBarrier.leave, waits_for_others=True)


class BlockingTransaction(Adapter[Transaction]):
    get = blocking(Transaction.get)
    rev = blocking(Transaction.rev)
    put = on_thread(Transaction.put)
    delete = on_thread(Transaction.delete)


def stm_blocking(
    client: BlockingClient,
    function: Callable[[BlockingTransaction], T],
    *,
    isolation: Isolation = Isolation.SERIALIZABLE_SNAPSHOT,
    prefetch: Iterable[KeyLike] = (),
    attempts_max: int = ATTEMPTS_MAX,
) -> T:
    """Run `function(txn)`, and commit its puts and deletes together. If a key that it read has changed, run it again.

    >>> def transfer(txn):
    ...     txn.put("accounts/ada", b"%d" % (int(txn.get("accounts/ada") or 0) - 5))
    ...     txn.put("accounts/grace", b"%d" % (int(txn.get("accounts/grace") or 0) + 5))
    >>> trimaran.recipes.stm_blocking(store, transfer)
    >>> store.get("accounts/grace").value
    b'5'

    It returns the function's result. The function runs in the calling thread, and must have no other
    effects. If it raises an exception, nothing is written.

    Args:
        client: a blocking store.
        function: takes a transaction, which has `get`, `put` and `delete`.
        isolation: what the function can see of others' writes. By default, it sees all keys at one
            revision.
        prefetch: keys to read in one request before the function starts.
        attempts_max: after this many conflicts, 64 by default, it raises TooManyConflicts. `stm` lists
            the other errors.
    """
    check_blocking(client)
    keys = tuple(prefetch)

    async def run(attempt: Callable[[Transaction], Awaitable[T]]) -> T:
        return await stm(inner_of(client), attempt, isolation=isolation, prefetch=keys, attempts_max=attempts_max)

    def attempt(txn: Transaction) -> T:
        return function(BlockingTransaction(portal_of(client), txn))

    return call_with(portal_of(client), run, attempt)


def ordered_blocking(client: BlockingClient) -> BlockingClient:
    """Return a view of the store whose serializable reads never return older data than earlier ones.

    >>> steady = trimaran.recipes.ordered_blocking(store)
    >>> steady.get("price", serializable=True) is None
    True

    A read raises OrderingViolation if no member has caught up.
    """
    check_blocking(client)
    return adapted(BlockingClient, binding_of(client).view(ordered))


def traced_blocking(client: BlockingClient, provider: TracerProvider | None = None) -> BlockingClient:
    """Return a view of the store that records each call as an OpenTelemetry span.

    >>> traced = trimaran.recipes.traced_blocking(store)
    >>> _ = traced.put("greeting", b"hello")

    Without a `provider`, it uses the program's global one. Raises ImportError without the extra `otel`.
    """
    check_blocking(client)
    return adapted(BlockingClient, binding_of(client).view(lambda inner: traced(inner, provider)))


def save_snapshot_blocking(
    client: BlockingClient,
    path: str | Path,
    *,
    endpoint: str | None = None,
    progress: SnapshotProgress | None = None,
    encoder: SnapshotEncoder | None = None,
    plaintext: bool = False,
) -> SavedSnapshot:
    """Save the whole store to a file, from which `restore_snapshot` can make a new one.

    >>> trimaran.recipes.save_snapshot_blocking(store, "backup.db").path.name
    'backup.db'

    `endpoint` selects the member, by default any. Other threads can read `progress`, and `encoder` can
    encrypt the file. An encrypted store needs either that or `plaintext=True`. Raises PlaintextRefused,
    SnapshotIncomplete, ApiError or OSError, and then leaves an older file at `path` unchanged.
    """
    check_blocking(client)
    return call_in(
        portal_of(client),
        save_snapshot,
        inner_of(client),
        path,
        endpoint=endpoint,
        progress=progress,
        encoder=encoder,
        plaintext=plaintext,
    )
