"""Turns protobuf's messages into requests as the member parses them."""

from __future__ import annotations

from trimaran.api import messages as pb
from trimaran.api.put import PutFields, parse_put
from trimaran.api.range import RangeFields, parse_range
from trimaran.api.transaction import TxnFields, parse_transaction


def put(request: pb.PutRequest) -> PutFields:
    return parse_put(request.SerializeToString())


def range_(request: pb.RangeRequest) -> RangeFields:
    return parse_range(request.SerializeToString())


def txn(request: pb.TxnRequest) -> TxnFields:
    return parse_transaction(request.SerializeToString())
