"""Recipes for threads: barriers, transactional memory, ordered reads, snapshots. Locks are in sessions.py."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from trimaran_client.blocking.acquiring import acquiring, releasing
from trimaran_client.blocking.adapters import (
    Adapter,
    ContextAdapter,
    blocking,
    on_thread,
)
from trimaran_client.blocking.callbacks import call_with
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.sessions import BlockingSession
from trimaran_client.blocking.waiting import call_in
from trimaran_client.kinds import check_blocking
from trimaran_client.recipes.barrier import Barrier
from trimaran_client.recipes.double_barrier import DoubleBarrier
from trimaran_client.recipes.ordering import ordered
from trimaran_client.recipes.snapshot import SavedSnapshot, SnapshotEncoder, SnapshotProgress, save_snapshot
from trimaran_client.recipes.tracing import traced
from trimaran_client.recipes.transactional import ATTEMPTS_MAX, Isolation, Transaction, stm
from trimaran_client.requests import KeyLike

if TYPE_CHECKING:
    from opentelemetry.trace import TracerProvider

T = TypeVar("T")


class BlockingBarrier(Adapter[Barrier]):
    def __init__(self, client: BlockingClient, name: KeyLike) -> None:
        check_blocking(client)
        self.binding = client.binding.view(lambda inner: Barrier(inner, name))

    hold = acquiring(Barrier.hold)
    release = releasing(Barrier.release)
    wait = blocking(Barrier.wait)


class BlockingDoubleBarrier(ContextAdapter[DoubleBarrier], Adapter[DoubleBarrier]):
    """`with BlockingDoubleBarrier(session, "phase", count=3):`, or `enter` and `leave`."""

    def __init__(self, session: BlockingSession, name: KeyLike, count: int) -> None:
        check_blocking(session)
        super().__init__(session.portal, DoubleBarrier(session.inner, name, count))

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
    """The blocking form of `stm`. `function(txn)` runs in the calling thread, once for each attempt."""
    check_blocking(client)
    keys = tuple(prefetch)

    async def run(attempt: Callable[[Transaction], Awaitable[T]]) -> T:
        return await stm(client.inner, attempt, isolation=isolation, prefetch=keys, attempts_max=attempts_max)

    def attempt(txn: Transaction) -> T:
        return function(BlockingTransaction(client.portal, txn))

    return call_with(client.portal, run, attempt)


def ordered_blocking(client: BlockingClient) -> BlockingClient:
    """The blocking form of `ordered`: a client whose reads never return older state than earlier ones."""
    check_blocking(client)
    return BlockingClient.of(client.binding.view(ordered))


def traced_blocking(client: BlockingClient, provider: TracerProvider | None = None) -> BlockingClient:
    """The blocking form of `traced`: a client that creates an OpenTelemetry span for each call."""
    check_blocking(client)
    return BlockingClient.of(client.binding.view(lambda inner: traced(inner, provider)))


def save_snapshot_blocking(
    client: BlockingClient,
    path: str | Path,
    *,
    endpoint: str | None = None,
    progress: SnapshotProgress | None = None,
    encoder: SnapshotEncoder | None = None,
) -> SavedSnapshot:
    """The blocking form of `save_snapshot`. Other threads can read `progress`."""
    check_blocking(client)
    return call_in(
        client.portal, save_snapshot, client.inner, path, endpoint=endpoint, progress=progress, encoder=encoder
    )
