"""Ordered reads: a view of a client that never reads older state than it has already seen.

A serializable read may be served by a lagging member. `ordered(client)` remembers the highest revision of all
responses and watch batches it has returned. If a response is older than the revision known when the read began, each
endpoint is asked in turn, and the read fails if none has newer state. So serializable reads cost no more than usual
while members are up to date, and each read includes at least every write and read of this view that ended before it
began. If the view learns without a revision that a lease has ended, its next read is linearizable.

Only reads are retried. A transaction that may write goes through the leader, as does a linearizable read. A stale
response to one of these means that the cluster was restored from an older snapshot. This is reported once, by
OrderingViolation; after that, the remembered revision restarts from the response's.
Source: etcd client/v3/ordering (kv.go, util.go: five rounds).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import cast

from trimaran.api.errors import ApiError, FutureRev, LeaseNotFound, StatusCode
from trimaran_client.calls.backend import Backend, LeaseHold, MappedWatch, View, WatchStream
from trimaran_client.client import Client
from trimaran_client.data import wire
from trimaran_client.data.kinds import check_async
from trimaran_client.data.requests import Get, Op, Txn, WatchFrom, fresh, is_linearizable, reads_only
from trimaran_client.data.values import LeaseGrant, LeaseInfo, OpResult, WatchBatch
from trimaran_client.keys.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
    put_expiring,
)
from trimaran_client.life.timeouts import one_call

#: The number of times that all endpoints are asked before a read fails; the same as in Go's client.
ROUNDS = 5
#: The services whose calls read or change keys.
_SERVICES = ("/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/v3lockpb.", "/v3electionpb.")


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
    check_async(client)
    return Client(OrderedBackend(client.backend))


class Seen:
    """The highest revision seen; shared by all views of one `ordered` client."""

    def __init__(self) -> None:
        self.revision = 0
        #: How often a lease was found to have ended, and how many of those times `revision` is known to include.
        self.lease_ends = self.lease_ends_included = 0

    def note(self, revision: int) -> None:
        self.revision = max(self.revision, revision)


class NotingView(View):
    """Passes the revisions of watch batches and raw calls, including the calls for leases, to `note`."""

    def __init__(self, inner: Backend, note: Callable[[int], None]) -> None:
        super().__init__(inner)
        self._note_revision = note

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        response = await self.inner.call(path, request, endpoint=endpoint)
        if path.startswith(_SERVICES):
            self._note_revision(wire.header(response).revision)
        return response

    async def watch(self, request: WatchFrom) -> WatchStream:
        def noted(batch: WatchBatch) -> WatchBatch:
            if generation == self.generation:  # otherwise it was buffered before a restore
                self._note_revision(batch.revision)
            return batch

        stream, generation = await self.inner.watch(request), self.generation
        return MappedWatch(noted, stream)

    async def lease_time_to_live(self, lease_id: int, *, keys: bool) -> LeaseInfo:
        """Not a raw call, because `inner` may be a namespace."""
        return await self.inner.lease_time_to_live(lease_id, keys=keys)


class OrderedBackend(NotingView):
    def __init__(self, inner: Backend, seen: Seen | None = None) -> None:
        self.seen = Seen() if seen is None else seen
        super().__init__(inner, self.seen.note)

    def over(self, inner: Backend) -> OrderedBackend:
        return OrderedBackend(inner, self.seen)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        if reads_only(op):
            with one_call(self.inner, "the ordered read"):
                return await self._read(op, endpoint)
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
            self.seen.revision = revision
            violation = OrderingViolation(bound, revision)
            violation.retry_safe = False  # the write has taken effect
            raise violation
        self.seen.note(revision)

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        try:
            return await super().call(path, request, endpoint=endpoint)
        except LeaseNotFound:
            self.seen.lease_ends += 1
            raise

    async def lease_time_to_live(self, lease_id: int, *, keys: bool) -> LeaseInfo:
        info = await super().lease_time_to_live(lease_id, keys=keys)
        self.seen.lease_ends += info.ttl_s < 0
        return info

    async def lease_hold(self, grant: LeaseGrant) -> LeaseHold:
        return cast(LeaseHold, _OrderedHold(self.seen, await self.inner.lease_hold(grant)))

    def _endpoints_to_ask(self) -> Iterator[str | None]:
        """Endpoints that are passed over come last: one that hangs would use up the read's time."""
        yield None
        passed_over = self.inner.passed_over
        yield from sorted(self.inner.endpoints * ROUNDS, key=lambda url: url in passed_over)

    async def _read(self, op: Op, only: str | None) -> OpResult:
        """Ask the next endpoint, then all endpoints, up to ROUNDS times; or `only` that one."""
        revision = op.revision if isinstance(op, Get) else 0
        bound = self.seen.revision
        newest, lease_ends = 0, self.seen.lease_ends
        if lease_ends > self.seen.lease_ends_included:
            op = _all_fresh(op)
        for endpoint in self._endpoints_to_ask() if only is None else [only]:
            try:
                response = await self.inner.do(op, endpoint=endpoint)
            except FutureRev:
                if revision > bound:
                    raise  # the revision may really not exist
                continue
            except ApiError as error:
                if endpoint == only or error.code not in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED):
                    raise
                continue  # try another endpoint
            if response.revision >= bound:
                self.seen.note(response.revision)
                if is_linearizable(op):
                    self.seen.lease_ends_included = lease_ends
                return response
            newest = max(newest, response.revision)
        if newest and is_linearizable(op):
            self.seen.revision = newest
        raise OrderingViolation(bound, newest)


class _OrderedHold:
    """A LeaseHold revokes its lease without passing through any view."""

    def __init__(self, seen: Seen, hold: LeaseHold) -> None:
        self._seen = seen
        self._hold = hold

    def __getattr__(self, name: str) -> object:
        return getattr(self._hold, name)

    async def stop(self, *, revoke: bool) -> None:
        with suppress(LeaseNotFound):  # it has ended already
            await self._hold.stop(revoke=revoke)
        self._seen.lease_ends += revoke


def _all_fresh(op: Op) -> Op:
    if isinstance(op, Txn):
        return Txn(op.compare, tuple(map(_all_fresh, op.success)), tuple(map(_all_fresh, op.failure)))
    return fresh(op) if isinstance(op, Get) and not op.revision else op
