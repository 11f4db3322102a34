"""A client with the requests that the history's model lacks: sorted, filtered and streamed ranges, comparisons of
ranges, nested transactions, and many watches on one stream.

None of them changes a key, so they need no record. Each response is compared with a plain Range at its revision.
The keys that they read are written in bulk, by recorded requests.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_client.data.requests import Delete, Put, Txn
from trimaran_testing.sim.access import APP
from trimaran_testing.sim.call import SimCall
from trimaran_testing.sim.clients import Administrator
from trimaran_testing.sim.plan_types import Fault
from trimaran_testing.sim.rpc import Grant, Revoke, TimeToLive
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

QUERIES: Final = "queries"
_KV: Final = "/etcdserverpb.KV/"
#: Its client number, and the first ID of its leases.
_CLIENT, _LEASES = 5_002, 5_002_000_000
#: The range of its keys, which no other client writes.
_FIRST_KEY, _END_KEY = b"qq/", b"qq0"
_KEYS: Final = 48
_WATCHES: Final = 12
#: Field 100, as a newer client might send it. The member's own parsers leave such a request to protobuf.
_UNKNOWN_FIELD: Final = b"\xa0\x06\x01"
#: The fields of a KeyValue, by the number of a sort target and of a comparison's target.
_SORTED_BY: Final = ("key", "version", "create_revision", "mod_revision", "value")
_COMPARED: Final = ("version", "create_revision", "mod_revision", "value", "lease")
_RELATIONS: Final = (operator.eq, operator.gt, operator.lt, operator.ne)

#: Gets all keys at the revision of a response. Returns whether the response is right.
_Check = Callable[[Sequence[pb.KeyValue]], bool]


class Queries:
    """Makes a request every `value` microseconds until the fault ends."""

    def __init__(self, world: World, fault: Fault) -> None:
        self._world = world
        self._fault = fault
        self._random = Random(f"queries {world.plan.seed} {fault.number}")
        self._writer = Administrator(world, _CLIENT)
        self._lease = _LEASES + fault.number
        self._writes = 0
        self._writer.record(world.any_host(self._random), Grant(6, self._lease), APP)
        world.loop.after(fault.value, self._next, self._write)

    def _next(self, request: Callable[[Host], None]) -> None:
        world, random = self._world, self._random
        if world.loop.now_us < self._fault.until_us and not world.draining:
            request(world.any_host(random))
            kinds = (self._range, self._stream, self._transaction, self._write, self._watch, self._end_lease)
            world.loop.after(self._fault.value, self._next, random.choices(kinds, (8, 5, 10, 2, 1, 1))[0])

    # Recorded requests.

    def _write(self, host: Host) -> None:
        random = self._random
        self._writes += 1
        if self._writes > 1 and random.random() < 0.3:
            self._writer.record(host, Delete(*random.choice(((_FIRST_KEY, _END_KEY), self._bounds()))), APP)
            return
        lease = random.choice((0, self._lease))
        numbers = random.sample(range(_KEYS), _KEYS - 4 if self._writes == 1 else random.choice((3, 20)))
        values = (b"%d.%d.%d" % (random.randrange(10), self._fault.number, self._writes) for _ in numbers)
        puts = (Put(_key(number), value, lease) for number, value in zip(numbers, values, strict=True))
        self._writer.record(host, Txn((), tuple(puts)), APP)

    def _end_lease(self, host: Host) -> None:
        self._writer.record(host, self._random.choice((Revoke(self._lease), TimeToLive(self._lease))), APP)

    # Reads.

    def _bounds(self) -> tuple[bytes, bytes]:
        first, last = sorted(self._random.sample(range(_KEYS + 1), 2))
        return _key(first), _key(last)

    def _any_range(self, host: Host, *, is_plain: bool = False) -> pb.RangeRequest:
        random: Any = self._random
        key, end = self._bounds()
        request = pb.RangeRequest(key=key, range_end=end if random.random() < 0.85 else b"")
        request.limit, request.serializable = random.choice((0, 0, 1, 15)), random.random() < 0.5
        request.keys_only, request.count_only = random.random() < 0.25, random.random() < 0.1
        if not is_plain and random.random() < 0.7:
            request.sort_order, request.sort_target = random.randint(1, 2), random.randrange(len(_SORTED_BY))
        if not is_plain and random.random() < 0.4:
            bound = random.choice(("min", "max")) + random.choice(("_mod_revision", "_create_revision"))
            setattr(request, bound, self._some_revision(host))
        return request

    def _some_revision(self, host: Host) -> int:
        return max(1, host.member.store.revision - self._random.randrange(30)) if host.has_member else 1

    def _range(self, host: Host) -> None:
        request = self._any_range(host)
        request.revision = self._some_revision(host) if self._random.random() < 0.3 else 0

        def responded(data: bytes) -> None:
            response = pb.RangeResponse.FromString(data)
            revision = request.revision or response.header.revision
            self._verify(host, revision, request, response, partial(_is_range, request, response))

        self._call(host, "Range", request, responded)

    def _stream(self, host: Host) -> None:
        request, merged = self._any_range(host, is_plain=True), pb.RangeResponse()

        def responded(data: bytes) -> None:
            merged.MergeFrom(pb.RangeStreamResponse.FromString(data).range_response)
            if merged.header.revision:  # only the last message has a header
                self._verify(host, merged.header.revision, request, merged, partial(_is_range, request, merged))

        self._call(host, "RangeStream", request, responded)

    def _any_transaction(self, host: Host, depth: int) -> pb.TxnRequest:
        random: Any = self._random
        request = pb.TxnRequest()
        for _ in range(random.randint(0, 2)):
            (key, end), target = self._bounds(), random.randrange(len(_COMPARED))
            compare = request.compare.add(key=key, range_end=random.choice((b"", end)), target=target)
            compare.result = random.randrange(len(_RELATIONS))
            revision = self._some_revision(host)
            setattr(compare, _COMPARED[target], (1, revision, revision, b"5", 0)[target])
        for branch in (request.success, request.failure):
            for _ in range(random.randint(0, 2)):
                if depth and random.random() < 0.5:
                    branch.add(request_txn=self._any_transaction(host, depth - 1))
                else:
                    branch.add(request_range=self._any_range(host))
        return request

    def _transaction(self, host: Host) -> None:
        """A nested transaction goes through the log."""
        request = self._any_transaction(host, self._random.choice((0, 2)))

        def responded(data: bytes) -> None:
            response = pb.TxnResponse.FromString(data)
            self._verify(host, response.header.revision, request, response, partial(_is_txn, request, response))

        self._call(host, "Txn", request, responded)

    def _watch(self, host: Host) -> None:
        """Overlapping ranges, of which some are cancelled."""
        world, ranges = self._world, [self._bounds() for _ in range(_WATCHES)]
        cancelled: set[int] = set()

        def responded(data: bytes) -> None:
            response = pb.WatchResponse.FromString(data)
            for event in response.events:
                key, end = ranges[response.watch_id - 1]
                if response.watch_id in cancelled or not key <= event.kv.key < end:
                    raise Violation(QUERIES, f"{host} sends {event.kv.key!r} to the wrong watch, {response.watch_id}")
            if response.canceled:
                cancelled.add(response.watch_id)

        first, *others = (
            pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, range_end=end, watch_id=number))
            for number, (key, end) in enumerate(ranges, 1)
        )
        for number in self._random.choices(range(1, _WATCHES + 1), k=_WATCHES // 2):
            others.append(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=number)))
        if host.serving:
            call = SimCall(host, "/etcdserverpb.Watch/Watch", responded, _ignore, APP)
            call.open(first.SerializeToString())
            for request in others:
                call.say(request.SerializeToString())
            world.loop.at(self._fault.until_us, call.abandon)

    def _call(self, host: Host, name: str, request: Any, responded: Callable[[bytes], None]) -> None:
        data = request.SerializeToString() + (_UNKNOWN_FIELD if self._random.random() < 0.2 else b"")
        SimCall(host, _KV + name, responded, _ignore, APP).send_request(data)

    def _verify(self, host: Host, revision: int, request: object, response: object, is_right: _Check) -> None:
        def responded(data: bytes) -> None:
            if not is_right(pb.RangeResponse.FromString(data).kvs):
                raise Violation(QUERIES, f"at revision {revision}, {host} responds to\n{request}with\n{response}")

        plain = pb.RangeRequest(key=_FIRST_KEY, range_end=_END_KEY, revision=revision, serializable=True)
        self._call(host, "Range", plain, responded)


def _ignore(_error: ApiError) -> None:
    """During faults, any call may fail."""


def _key(number: int) -> bytes:
    return b"%s%02d" % (_FIRST_KEY, number)


def _within(request: pb.RangeRequest | pb.Compare, kvs: Sequence[pb.KeyValue]) -> list[pb.KeyValue]:
    return [kv for kv in kvs if request.key <= kv.key < (request.range_end or request.key + b"\0")]


def _is_range(request: pb.RangeRequest, response: pb.RangeResponse, kvs: Sequence[pb.KeyValue]) -> bool:
    """As in etcd, the count ignores the filters, and keys that sort equally stay in ascending order."""
    found = _within(request, kvs)
    wanted = [
        kv
        for kv in ([] if request.count_only else found)
        if request.min_mod_revision <= kv.mod_revision <= (request.max_mod_revision or kv.mod_revision)
        and request.min_create_revision <= kv.create_revision <= (request.max_create_revision or kv.create_revision)
    ]
    is_descending = request.sort_order == pb.RangeRequest.DESCEND
    wanted.sort(key=operator.attrgetter(_SORTED_BY[request.sort_target]), reverse=is_descending)
    return (response.count, response.more, [(kv.key, kv.mod_revision, kv.value) for kv in response.kvs]) == (
        len(found),
        0 < request.limit < len(wanted),
        [(kv.key, kv.mod_revision, b"" if request.keys_only else kv.value) for kv in wanted[: request.limit or None]],
    )


def _holds(compare: pb.Compare, kvs: Sequence[pb.KeyValue]) -> bool:
    field, found = operator.attrgetter(_COMPARED[compare.target]), _within(compare, kvs)
    if not found and compare.target == pb.Compare.VALUE:
        return False
    return all(_RELATIONS[compare.result](field(kv), field(compare)) for kv in found or [pb.KeyValue()])


def _is_txn(request: pb.TxnRequest, response: pb.TxnResponse, kvs: Sequence[pb.KeyValue]) -> bool:
    succeeded = all(_holds(compare, kvs) for compare in request.compare)
    ops = request.success if succeeded else request.failure
    return (response.succeeded, len(response.responses)) == (succeeded, len(ops)) and all(
        _is_txn(op.request_txn, result.response_txn, kvs)
        if op.HasField("request_txn")
        else _is_range(op.request_range, result.response_range, kvs)
        for op, result in zip(ops, response.responses, strict=True)
    )
