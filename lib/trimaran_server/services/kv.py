"""KV: range, put, delete, transactions, compaction.

Writes are proposed as the client's own bytes. Reads use the applied state, and long ones run in slices.
Source: etcd server/etcdserver/api/v3rpc/key.go and v3_server.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from functools import partial
from typing import Final

from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.expiring_put import EXPIRING_PUT
from trimaran.api.long_message import LongMessage
from trimaran.api.messages import CompactionRequest, DeleteRangeRequest
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields, has_revision_filters, is_default_order, wants_last_keys
from trimaran.api.transaction import TxnFields, is_readonly, is_serializable
from trimaran.api.wire import field_bytes, mod_revision
from trimaran.member.base.steps import Steps
from trimaran.member.member import Member
from trimaran.member.waits import compacted, installed
from trimaran.mvcc.errors import StoreReplaced
from trimaran.mvcc.pace import KEYS_PER_DELETION
from trimaran.mvcc.store import SLICE_KEYS, Store
from trimaran.mvcc.values import ValueRead, is_stub
from trimaran.state import kv, txn
from trimaran.state.cost import put_cost, txn_cost
from trimaran.state.entry import Kind
from trimaran.state.machine import ApplyResult
from trimaran.state.range_stream import stream_chunks
from trimaran.state.sliced_range import Pace, Pause, exceeds_slice, range_message
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import next_slice, run_for, run_slices, when_current, writable
from trimaran_server.pipeline.pipeline import Handler
from trimaran_server.services.expiring import ExpiringService

SERVICE: Final = "/etcdserverpb.KV/"
TXN: Final = SERVICE + "Txn"
#: Target size of one RangeStream message; etcd's.
STREAM_CHUNK_BYTES: Final = 512 * 1024
#: Slices that a read of few keys may take without a pause. It needs more only for old or large values, or many ranges.
_SHORT_READ_SLICES: Final = 3
#: Pauses for evicted values after which a read of few keys counts as a long one.
_SHORT_READ_PAUSES: Final = 12
_KVS_TAG: Final = b"\x12"
_STREAM_INTERRUPTED: Final = "etcdserver: the member has installed a snapshot during this stream; try again"

Slices = Generator[Pause, None, LongMessage]


def handlers(member: Member) -> Mapping[str, Handler]:
    service = KvService(member)
    named: dict[str, Handler] = {
        "Put": service.put,
        "DeleteRange": service.delete_range,
        "Txn": service.txn,
        "Range": service.range,
        "RangeStream": service.range_stream,
        "Compact": service.compact,
    }
    return {SERVICE + name: handle for name, handle in named.items()} | {EXPIRING_PUT: ExpiringService(member).put}


class KvService:
    def __init__(self, member: Member) -> None:
        self._member = member

    def put(self, call: ServedCall, request: PutFields) -> None:
        call.propose(Kind.PUT, call.data, put_cost(request))

    def delete_range(self, call: ServedCall, request: DeleteRangeRequest) -> None:
        keys = self._member.store.live_count(request.key, request.range_end) if request.range_end else 0
        call.propose(Kind.DELETE_RANGE, call.data, 0, None, keys * KEYS_PER_DELETION)

    def txn(self, call: ServedCall, request: TxnFields) -> None:
        if not is_readonly(request):
            call.propose(Kind.TXN, call.data, txn_cost(request), None, txn.visited_keys(self._member.store, request))
        elif is_serializable(request):
            self._read_txn(call, request)
        else:
            when_current(call, partial(self._read_txn, call, request))

    def _read_txn(self, call: ServedCall, request: TxnFields) -> None:
        long = txn.compared_keys(self._member.store, request) > SLICE_KEYS or any(
            map(self._is_long, txn.ranges(request))
        )
        self._reply_sliced(call, partial(self._txn_slices, request), long=long)

    def _txn_slices(self, request: TxnFields) -> Slices:
        member = self._member
        return txn.read_message(member.store, member.machine.lessor, request, member.header)

    def _range_slices(self, request: RangeFields) -> Slices:
        return range_message(self._member.store, request, self._member.header, Pace())

    def range(self, call: ServedCall, request: RangeFields) -> None:
        if request.serializable or self._member.is_current:
            self._read_range(call, request)
        else:
            when_current(call, partial(self._read_range, call, request))

    def _read_range(self, call: ServedCall, request: RangeFields) -> None:
        store = self._member.store
        stub = None if request.range_end else _stub(store, request.key)
        if stub is not None and kv.is_plain_get(request) and self._member.value_reads.read_records is not None:
            read = store.begin_read([stub])
            call.timer.wait_for_values()
            self._member.value_reads.add(read, partial(self._value_read, call, request, store, read))
        elif request.range_end or stub is not None or (request.revision and store.retired):
            self._reply_sliced(call, partial(self._range_slices, request), long=self._is_long(request))
        else:
            self._reply(call, kv.range_body(store, request))

    def _reply(self, call: ServedCall, body: bytes) -> None:
        call.key_count = 1 if body.startswith(_KVS_TAG) else 0
        call.reply(self._member.header(self._member.store.revision) + body)

    def _value_read(self, call: ServedCall, request: RangeFields, store: Store, read: ValueRead, _: None) -> None:
        """Respond to a Get with the state as it is now, which is the one that was read unless the key has changed."""
        member, is_resumed = self._member, call.timer.resume()
        try:
            if member.stopped is not None:
                raise member.stopped
            call.confirm()
            wire = store.peek(request.key)
            if store.retired or wire is None or mod_revision(wire) != read.positions[0][0]:
                self._reply_sliced(call, partial(self._range_slices, request), long=False)
            else:
                store.metrics.ranges += 1
                self._reply(call, kv.get_body(store.finish_read(read, may_evict=True)[0]))
        except ApiError as error:
            call.fail(error)
        if is_resumed:
            call.timer.pause(call)

    def _is_long(self, request: RangeFields) -> bool:
        """Whether the read may need more than one slice, estimated from the number of keys. O(log n)."""
        is_in_order = is_default_order(request) or wants_last_keys(request)
        limited = is_in_order and not has_revision_filters(request) and request.revision <= 0
        return not (limited and 0 < request.limit <= SLICE_KEYS) and exceeds_slice(self._member.store, request)

    def _reply_sliced(self, call: ServedCall, read: Callable[[], Slices], *, long: bool) -> None:
        """Run a read in slices and respond. A short read runs immediately, unless it turns out to be long after all.

        A long read runs one slice per turn. If LONG_READS_MAX are running already, it waits, holds only its request,
        and costs no time in the turn in which it arrives.
        """
        member = self._member
        begun: Slices | None = None
        pause: Pause = None
        if not (long and member.long_reads.full):
            begun = read()
            try:
                for _ in range(1 if long else _SHORT_READ_SLICES):
                    pause = next(begun)
                    if pause is not None:
                        break
            except StopIteration as done:
                call.reply_long(done.value)
                return
            except StoreReplaced:
                begun = None
            if begun is not None and pause is not None and not long:
                run_for(call, self._reply_short(call, read, begun, pause))
                return
            if member.long_reads.full:  # it starts again later, so that it holds nothing while it waits
                begun = None
        run_for(call, self._reply_later(call, read, begun, None if begun is None else pause))

    def _reply_short(self, call: ServedCall, read: Callable[[], Slices], slices: Slices, pause: Pause) -> Steps:
        """A read of few keys that needs evicted values."""
        member, short_reads = self._member, self._member.value_reads.short_reads
        begun: Slices | None = slices
        yield from short_reads.take()
        try:
            for _ in range(_SHORT_READ_PAUSES):
                yield next_slice(member, pause, call)
                pause = next(slices)
        except StopIteration as done:
            call.check_unchanged()
            call.reply_long(done.value)
            return
        except StoreReplaced:
            begun = pause = None
        finally:
            short_reads.give_back()
        if member.long_reads.full:
            begun = pause = None
        yield from self._reply_later(call, read, begun, pause)

    def _reply_later(self, call: ServedCall, read: Callable[[], Slices], begun: Slices | None, pause: Pause) -> Steps:
        response: LongMessage = yield from self._read_long(call, read, begun, pause)
        call.check_unchanged()
        call.reply_long(response)

    def _read_long(
        self, call: ServedCall, read: Callable[[], Slices], begun: Slices | None = None, pause: Pause = None
    ) -> Steps:
        """Returns the response. If a snapshot replaces the history that it needs, it starts again on the new store."""
        member = self._member
        while True:
            yield from member.long_reads.take()
            try:
                yield next_slice(member, pause, call)
                return (yield from run_slices(member, read() if begun is None else begun, call))
            except StoreReplaced:
                begun = pause = None
            finally:
                member.long_reads.give_back()
            yield from installed(member)

    def range_stream(self, call: ServedCall, request: RangeFields) -> None:
        """The response of a Range in parts."""

        def read() -> None:
            run_for(call, self._stream(call, request), streaming=True)

        if request.serializable:
            read()
        else:
            when_current(call, read)

    def _stream(self, call: ServedCall, request: RangeFields) -> Steps:
        member = self._member
        if kv.is_sorted_by_target(request):
            whole: LongMessage = yield from self._read_long(call, partial(self._range_slices, request))
            call.check_unchanged()
            call.key_count = whole.key_count
            call.send(field_bytes(1, whole.joined()))
            call.finish()
            return
        if request.revision or member.store.values.has_stubs:
            yield from installed(member)
        try:
            for chunk in stream_chunks(member.store, request, STREAM_CHUNK_BYTES):
                call.check_unchanged()
                call.key_count += chunk.key_count
                body = member.header(chunk.revision) + chunk.body if chunk.last else chunk.body
                if not body or call.send(field_bytes(1, body)):
                    yield next_slice(member, chunk.read, call)
                else:
                    yield writable(call)
        except StoreReplaced:
            raise StatusError(StatusCode.UNAVAILABLE, _STREAM_INTERRUPTED) from None
        call.finish()

    def compact(self, call: ServedCall, request: CompactionRequest) -> None:
        done = partial(self._when_removed, call, request.revision) if request.physical else None
        call.propose(Kind.COMPACT, request.SerializeToString(), 0, done)

    def _when_removed(self, call: ServedCall, revision: int, result: ApplyResult) -> None:
        def steps() -> Steps:
            if result.error is None:
                yield from compacted(self._member, revision)
            call.respond(result)

        run_for(call, steps())


def _stub(store: Store, key: bytes) -> bytes | None:
    """The key's stub, if its value is evicted."""
    wire = store.peek(key) if store.values.has_stubs else None
    return wire if wire is not None and is_stub(wire) else None
