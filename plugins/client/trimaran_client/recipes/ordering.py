"""Ordered reads: a view of a client that never reads older state than it has already seen.

A serializable read may be served by a lagging member. `ordered(client)` remembers the highest revision of all
responses and watch batches it has returned. If a response is older than the revision known when the read began, each
endpoint is asked in turn, and the read fails if none has newer state. So serializable reads cost no more than usual
while members are up to date, and each read includes at least every write and read of this view that ended before it
began.

Only reads are retried. A transaction that may write goes through the leader, as does a linearizable read. A stale
response to one of these means that the cluster was restored from an older snapshot. This is reported once, by
OrderingViolation; after that, the remembered revision restarts from the response's.
Source: etcd client/v3/ordering (kv.go, util.go: five rounds).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from trimaran.api.errors import ApiError, FutureRev, StatusCode
from trimaran_client.backend import Backend, View, WatchStream
from trimaran_client.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
    put_expiring,
)
from trimaran_client.requests import Get, Op, Txn, WatchFrom, reads_only
from trimaran_client.timeouts import one_call
from trimaran_client.values import OpResult, WatchBatch

if TYPE_CHECKING:
    from trimaran_client.client import Client

#: The number of times that all endpoints are asked before a read fails; the same as in Go's client.
ROUNDS = 5


class OrderingViolation(ApiError):
    """No endpoint has the state that was read before. Retry when the members have caught up, or read linearizably.

    Attributes:
        seen: the highest revision known when the read began.
        answered: the newest revision in any endpoint's response; 0 if none responded.
    """

    code = StatusCode.UNAVAILABLE
    retry_safe = True

    def __init__(self, seen: int, answered: int) -> None:
        self.seen = seen
        self.answered = answered
        super().__init__(f"revision {seen} was already read, but no endpoint is past revision {answered}; retry later")

    def __reduce__(self) -> tuple[object, ...]:
        return OrderingViolation, (self.seen, self.answered), {"retry_safe": self.retry_safe}


def ordered(client: Client) -> Client:
    """Return a client whose reads never return older state than earlier ones. It starts without a known revision."""
    from trimaran_client.client import Client

    return Client(OrderedBackend(client.backend))


class Seen:
    """The highest revision seen; shared by all views of one `ordered` client."""

    def __init__(self) -> None:
        self.revision = 0

    def note(self, revision: int) -> None:
        self.revision = max(self.revision, revision)

    def reset(self, revision: int) -> None:
        """The cluster was restored from an older snapshot, and the caller gets an error for it."""
        self.revision = revision


class OrderedBackend(View):
    def __init__(self, inner: Backend, seen: Seen | None = None) -> None:
        super().__init__(inner)
        self.seen = Seen() if seen is None else seen

    def over(self, inner: Backend) -> OrderedBackend:
        return OrderedBackend(inner, self.seen)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        if endpoint is None and reads_only(op):
            with one_call(self.inner, "the ordered read"):
                return await self._read(op)
        bound = self.seen.revision
        result = await self.inner.do(op, endpoint=endpoint)
        self._note(result.revision, bound if isinstance(op, Txn) else 0)
        return result

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        bound = self.seen.revision if request.if_missing else 0
        result, is_written = await put_expiring(self.inner, request)
        self._note(result.revision, bound)
        return result, is_written

    def _note(self, revision: int, bound: int) -> None:
        """Raises OrderingViolation if the revision of a write's response is below `bound`."""
        if revision < bound:
            self.seen.reset(revision)
            raise _rollback_error(bound, revision)
        self.seen.note(revision)

    async def watch(self, request: WatchFrom) -> WatchStream:
        return OrderedWatch(self.seen, await self.inner.watch(request))

    def _endpoints_to_ask(self) -> Iterator[str | None]:
        """Those that are passed over come last: one that hangs would use up the read's time."""
        yield None
        passed_over = self.inner.passed_over
        yield from sorted(self.inner.endpoints * ROUNDS, key=lambda url: url in passed_over)

    async def _read(self, op: Op) -> OpResult:
        """Ask the next endpoint, then all endpoints, up to ROUNDS times."""
        revision = op.revision if isinstance(op, Get) else 0
        bound = self.seen.revision
        newest = 0
        for endpoint in self._endpoints_to_ask():
            try:
                response = await self.inner.do(op, endpoint=endpoint)
            except FutureRev:
                if revision > bound:
                    raise  # the revision may really not exist
                continue
            except ApiError as error:
                if endpoint is None or error.code not in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED):
                    raise
                continue  # try another endpoint
            if response.revision >= bound:
                self.seen.note(response.revision)
                return response
            newest = max(newest, response.revision)
        if newest and _reads_latest(op):
            self.seen.reset(newest)
        raise OrderingViolation(bound, newest)


class OrderedWatch:
    """Remembers the revisions of the batches that the watch returns."""

    def __init__(self, seen: Seen, stream: WatchStream) -> None:
        self.created_revision = stream.created_revision
        self._seen = seen
        self._stream = stream

    async def receive(self) -> WatchBatch:
        batch = await self._stream.receive()
        self._seen.note(batch.revision)
        return batch

    async def request_progress(self) -> None:
        await self._stream.request_progress()

    async def close(self) -> None:
        await self._stream.close()


def _reads_latest(op: Op) -> bool:
    """Whether a read is certain to see the latest state. One such read makes its whole transaction linearizable."""
    if isinstance(op, Txn):
        return any(map(_reads_latest, (*op.success, *op.failure)))
    return isinstance(op, Get) and not (op.serializable or op.revision)


def _rollback_error(seen: int, answered: int) -> OrderingViolation:
    """The error for a write that took effect, and so must not be sent again."""
    violation = OrderingViolation(seen, answered)
    violation.retry_safe = False
    return violation
