"""Converts between the client's values and the API's messages: encodes requests, decodes responses.

Pure, and used both for an embedded node and for remote endpoints.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeVar

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.api.put import encode_put
from trimaran.api.wire import varint
from trimaran_client.data.requests import (
    Compare,
    Delete,
    Get,
    KeyLike,
    Op,
    Put,
    Target,
    Txn,
    WatchFrom,
    checked_lease,
    encode_key,
    no_operation,
)
from trimaran_client.data.values import (
    DeleteResult,
    Event,
    EventKind,
    KeyValue,
    LeaseInfo,
    OpResult,
    PutResult,
    RangePage,
    TxnResult,
    WatchBatch,
    WatchCompacted,
)

T = TypeVar("T")

_SORT_TARGETS: Final = {
    "key": pb.RangeRequest.KEY,
    "version": pb.RangeRequest.VERSION,
    "create_revision": pb.RangeRequest.CREATE,
    "mod_revision": pb.RangeRequest.MOD,
    "value": pb.RangeRequest.VALUE,
}
_SORT_ORDERS: Final = {"ascend": pb.RangeRequest.ASCEND, "descend": pb.RangeRequest.DESCEND}
_new_tuple: Final = tuple.__new__
_OPERANDS: Final = {
    Target.VERSION: "version",
    Target.CREATE: "create_revision",
    Target.MOD: "mod_revision",
    Target.VALUE: "value",
    Target.LEASE: "lease",
}


def _end(end: KeyLike | None) -> bytes:
    return b"" if end is None else encode_key(end)


# -- operations


_PUT: Final = "/etcdserverpb.KV/Put"
RANGE: Final = "/etcdserverpb.KV/Range"
_DELETE_RANGE: Final = "/etcdserverpb.KV/DeleteRange"
_TXN: Final = "/etcdserverpb.KV/Txn"


def path(op: Op) -> str:
    """The path of the operation's RPC."""
    for kind, rpc in ((Put, _PUT), (Get, RANGE), (Delete, _DELETE_RANGE), (Txn, _TXN)):
        if isinstance(op, kind):
            return rpc
    raise no_operation(op)


def encode(op: Op) -> tuple[str, bytes]:
    """The RPC's path, and the encoded request."""
    if isinstance(op, Put):
        plain = plain_put(op)
        return _PUT, put_request(op).SerializeToString() if plain is None else plain[0]
    if isinstance(op, Get):
        return RANGE, range_request(op).SerializeToString()
    if isinstance(op, Delete):
        return _DELETE_RANGE, delete_request(op).SerializeToString()
    if isinstance(op, Txn):
        return _TXN, txn_request(op).SerializeToString()
    raise no_operation(op)


def decode(op: Op, response: bytes) -> OpResult:
    """Decode the response to `op`."""
    if isinstance(op, Put):
        return put_result(pb.PutResponse.FromString(response))
    if isinstance(op, Get):
        return range_page(pb.RangeResponse.FromString(response))
    if isinstance(op, Delete):
        return delete_result(pb.DeleteRangeResponse.FromString(response))
    return txn_result(pb.TxnResponse.FromString(response))


# -- requests


def put_request(put: Put) -> pb.PutRequest:
    value: object = put.value
    if not isinstance(value, bytes):  # protobuf would turn None into an empty value
        raise TypeError(f"the value of a Put must be bytes, not {type(value).__name__}")
    return pb.PutRequest(
        key=encode_key(put.key),
        value=put.value,
        lease=checked_lease(put.lease),
        prev_kv=put.prev_kv,
        ignore_value=put.keep_value,
        ignore_lease=put.keep_lease,
    )


def plain_put(put: Put) -> tuple[bytes, int] | None:
    """The PutRequest of a key and value alone, and the length of both. Encoded by hand, in a quarter of the time."""
    key, value = encode_key(put.key), put.value
    if not key or not value or put.lease or put.prev_kv or put.keep_value or put.keep_lease:
        return None
    if not isinstance(value, bytes):
        return None  # rejected by `put_request`
    return encode_put(key, value), len(key) + len(value)


def range_request(get: Get) -> pb.RangeRequest:
    return pb.RangeRequest(
        key=encode_key(get.key),
        range_end=_end(get.end),
        limit=get.limit,
        revision=get.revision,
        sort_target=_choice("sort_by", get.sort_by, _SORT_TARGETS),
        sort_order=_choice("order", get.order, _SORT_ORDERS),
        serializable=get.serializable,
        keys_only=get.keys_only,
        count_only=get.count_only,
        min_mod_revision=get.min_mod_revision,
        max_mod_revision=get.max_mod_revision,
        min_create_revision=get.min_create_revision,
        max_create_revision=get.max_create_revision,
    )


def _choice(option: str, given: str, choices: Mapping[str, T]) -> T:
    if given not in choices:
        raise ValueError(f"{option}={given!r}: must be one of {', '.join(choices)}")
    return choices[given]


def get_request(key: bytes) -> bytes:
    """The encoded RangeRequest for one key's newest value. Encoded by hand, in a quarter of the time."""
    if not key or not isinstance(key, bytes):
        return pb.RangeRequest(key=key).SerializeToString()
    return b"".join((b"\x0a", varint(len(key)), key))


def delete_request(delete: Delete) -> pb.DeleteRangeRequest:
    return pb.DeleteRangeRequest(key=encode_key(delete.key), range_end=_end(delete.end), prev_kv=delete.prev_kv)


def txn_request(txn: Txn) -> pb.TxnRequest:
    return pb.TxnRequest(
        compare=[_compare(each) for each in txn.compare],
        success=[_op(each) for each in txn.success],
        failure=[_op(each) for each in txn.failure],
    )


def _compare(compare: Compare) -> pb.Compare:
    if not isinstance(compare, Compare):
        raise TypeError(f'{compare!r} is not a comparison: write Key("k").version == 0')
    operand: dict[str, Any] = {_OPERANDS[compare.target]: compare.operand}
    return pb.Compare(
        key=encode_key(compare.key),
        range_end=_end(compare.end),
        target=compare.target.value,
        result=compare.relation.value,
        **operand,
    )


def _op(op: Op) -> pb.RequestOp:
    if isinstance(op, Put):
        return pb.RequestOp(request_put=put_request(op))
    if isinstance(op, Get):
        return pb.RequestOp(request_range=range_request(op))
    if isinstance(op, Delete):
        return pb.RequestOp(request_delete_range=delete_request(op))
    if isinstance(op, Txn):
        return pb.RequestOp(request_txn=txn_request(op))
    raise no_operation(op)


def watch_request(watch: WatchFrom) -> pb.WatchRequest:
    filters = []
    if not watch.puts:
        filters.append(pb.WatchCreateRequest.NOPUT)
    if not watch.deletes:
        filters.append(pb.WatchCreateRequest.NODELETE)
    return pb.WatchRequest(
        create_request=pb.WatchCreateRequest(
            key=encode_key(watch.key),
            range_end=_end(watch.end),
            start_revision=watch.start_revision,
            prev_kv=watch.prev_kv,
            progress_notify=watch.progress_notify,
            filters=filters,
        )
    )


# -- responses


def key_value(kv: pb.KeyValue) -> KeyValue:
    fields = (kv.key, kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease)
    return _new_tuple(KeyValue, fields)  # same as KeyValue(*fields), but 0.2 us faster


def _key_values(kvs: Iterable[pb.KeyValue]) -> tuple[KeyValue, ...]:
    return tuple([key_value(kv) for kv in kvs])


def put_result(response: pb.PutResponse | pb.ExpiringPutResponse) -> PutResult:
    prev = key_value(response.prev_kv) if response.HasField("prev_kv") else None
    return PutResult(response.header.revision, prev)


def range_page(response: pb.RangeResponse) -> RangePage:
    header = response.header
    return RangePage(header.revision, _key_values(response.kvs), response.count, response.more, header.token_base)


def first_key_value(response: bytes) -> KeyValue | None:
    """The first key of an encoded RangeResponse."""
    kvs = pb.RangeResponse.FromString(response).kvs
    return key_value(kvs[0]) if kvs else None


def delete_result(response: pb.DeleteRangeResponse) -> DeleteResult:
    return DeleteResult(response.header.revision, response.deleted, _key_values(response.prev_kvs))


def txn_result(response: pb.TxnResponse) -> TxnResult:
    results = tuple([_op_result(each) for each in response.responses])
    header = response.header
    return TxnResult(header.revision, response.succeeded, results, header.token_base)


def _op_result(response: pb.ResponseOp) -> OpResult:
    which = response.WhichOneof("response")
    if which == "response_put":
        return put_result(response.response_put)
    if which == "response_range":
        return range_page(response.response_range)
    if which == "response_delete_range":
        return delete_result(response.response_delete_range)
    return txn_result(response.response_txn)


def lease_info(response: pb.LeaseTimeToLiveResponse) -> LeaseInfo:
    return LeaseInfo(response.ID, response.TTL, response.grantedTTL, tuple(response.keys))


def header(response: bytes) -> pb.ResponseHeader:
    """The header of any of etcd's responses. A CompactionResponse has only that field."""
    return pb.CompactionResponse.FromString(response).header


def watch_batch(response: pb.WatchResponse) -> WatchBatch:
    return WatchBatch(response.header.revision, tuple([_event(event) for event in response.events]))


_GO_STATUS: Final = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)
_GO_CODES: Final = {code.go_name: code for code in errors.StatusCode}


def watch_error(response: pb.WatchResponse) -> ApiError:
    """The reason why the server cancelled the watch. etcd writes some reasons as Go's text form of a gRPC status."""
    if response.compact_revision:
        return WatchCompacted(response.compact_revision)
    status = _GO_STATUS.fullmatch(response.cancel_reason)
    if status is not None:
        return errors.from_status(int(_GO_CODES.get(status[1], errors.StatusCode.UNKNOWN)), status[2])
    if response.cancel_reason:
        return errors.from_status(int(errors.StatusCode.UNKNOWN), response.cancel_reason)
    return errors.WatchCanceled()


def _event(event: pb.Event) -> Event:
    kind = EventKind.DELETE if event.type == pb.Event.DELETE else EventKind.PUT
    return Event(kind, key_value(event.kv), key_value(event.prev_kv) if event.HasField("prev_kv") else None)
