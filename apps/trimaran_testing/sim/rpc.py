"""The requests of recorded clients and their RPCs, with the client's own types, encoding and decoding.

Pure. Gets, puts, deletes and transactions are those of trimaran_client.data.requests, all results those of
trimaran_client.data.values. This module adds the other checked parts of the API, for which the client has methods but no
types. It does not know how the bytes are sent, so it is also used for records of real clusters. Checkers support only
this: transactions are not nested, compare single keys, and do not read old revisions.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields, is_dataclass
from enum import Enum
from typing import Any, Final, NamedTuple

from trimaran.api import messages as pb
from trimaran.api.keyrange import KeyRange
from trimaran_client.data import wire
from trimaran_client.data.requests import Delete, Get, Put, Txn, WatchFrom, encode_key
from trimaran_client.data.values import LeaseGrant, LeaseInfo, OpResult, TxnResult


@dataclass(frozen=True, slots=True)
class Compact:
    revision: int


@dataclass(frozen=True, slots=True)
class Grant:
    """With `id` 0, the cluster chooses the id."""

    ttl_s: int
    id: int = 0


@dataclass(frozen=True, slots=True)
class Revoke:
    id: int


@dataclass(frozen=True, slots=True)
class KeepAlive:
    """One renewal. Its result is a LeaseGrant, with 0 seconds for a lease that does not exist."""

    id: int


@dataclass(frozen=True, slots=True)
class TimeToLive:
    id: int


Request = Get | Put | Delete | Txn | Compact | Grant | Revoke | KeepAlive | TimeToLive
#: Its revision is 0, because the recorded operation has the revision. None if the response has no other content.
Result = OpResult | LeaseGrant | LeaseInfo | None


class Response(NamedTuple):
    revision: int
    result: Result


def ops_of(request: Request) -> tuple[Get | Put | Delete, ...]:
    """The operations on keys; for a transaction, those of both branches."""
    ops = (*request.success, *request.failure) if isinstance(request, Txn) else (request,)
    return tuple([op for op in ops if isinstance(op, (Get, Put, Delete))])


def writes(request: Request) -> bool:
    """Whether it can change keys. Operations on leases do not count, although the end of a lease deletes keys."""
    return any(isinstance(op, (Put, Delete)) for op in ops_of(request))


def keys_of(op: Get | Put | Delete | WatchFrom) -> KeyRange:
    end = None if isinstance(op, Put) else op.end
    return KeyRange(encode_key(op.key), b"" if end is None else encode_key(end))


def brief(value: object) -> str:
    """A short repr for people, without fields that have their default value."""
    if isinstance(value, tuple) and not hasattr(value, "_fields"):
        return f"({', '.join(map(brief, value))})"
    if is_dataclass(value):
        defaults = {field.name: field.default for field in fields(value)}
    elif isinstance(value, tuple):
        defaults = {name: value._field_defaults.get(name) for name in value._fields}  # type: ignore[attr-defined]
    else:
        return str(value) if isinstance(value, Enum) else repr(value)
    values = [(name, getattr(value, name)) for name in defaults]
    shown = [f"{name}={brief(each)}" for name, each in values if each is not None and each != defaults[name]]
    return f"{type(value).__name__}({', '.join(shown)})"


# Encoding.


class _Rpc(NamedTuple):
    path: str
    request: Callable[[Any], Any]
    response: Any
    result: Callable[[Any], Result]


def _lease(response: Any) -> LeaseGrant:
    return LeaseGrant(response.ID, response.TTL)


def _txn(response: Any) -> TxnResult:
    for each in response.responses:  # some have their own headers
        getattr(each, each.WhichOneof("response")).ClearField("header")
    return wire.txn_result(response)


def _nothing(_answer: Any) -> None:
    return None


_KV: Final = "/etcdserverpb.KV/"
_LEASE: Final = "/etcdserverpb.Lease/"
_RPCS: Final[Mapping[type, _Rpc]] = {
    Get: _Rpc(_KV + "Range", wire.range_request, pb.RangeResponse, wire.range_page),
    Put: _Rpc(_KV + "Put", wire.put_request, pb.PutResponse, wire.put_result),
    Delete: _Rpc(_KV + "DeleteRange", wire.delete_request, pb.DeleteRangeResponse, wire.delete_result),
    Txn: _Rpc(_KV + "Txn", wire.txn_request, pb.TxnResponse, _txn),
    Compact: _Rpc(
        _KV + "Compact", lambda asked: pb.CompactionRequest(revision=asked.revision), pb.CompactionResponse, _nothing
    ),
    Grant: _Rpc(
        _LEASE + "LeaseGrant",
        lambda asked: pb.LeaseGrantRequest(TTL=asked.ttl_s, ID=asked.id),
        pb.LeaseGrantResponse,
        _lease,
    ),
    Revoke: _Rpc(
        _LEASE + "LeaseRevoke", lambda asked: pb.LeaseRevokeRequest(ID=asked.id), pb.LeaseRevokeResponse, _nothing
    ),
    KeepAlive: _Rpc(
        _LEASE + "LeaseKeepAlive",
        lambda asked: pb.LeaseKeepAliveRequest(ID=asked.id),
        pb.LeaseKeepAliveResponse,
        _lease,
    ),
    TimeToLive: _Rpc(
        _LEASE + "LeaseTimeToLive",
        lambda asked: pb.LeaseTimeToLiveRequest(ID=asked.id),
        pb.LeaseTimeToLiveResponse,
        wire.lease_info,
    ),
}


def path(request: Request) -> str:
    return _RPCS[type(request)].path


def encode(request: Request) -> bytes:
    """The message for the RPC at `path(request)`; for a KeepAlive, the only message of its stream."""
    return bytes(_RPCS[type(request)].request(request).SerializeToString())


def decode(request: Request, data: bytes) -> Response:
    """Decode the response to `request`."""
    rpc = _RPCS[type(request)]
    response = rpc.response.FromString(data)
    revision = response.header.revision
    response.ClearField("header")
    return Response(revision, rpc.result(response))
