"""No call leaves objects that refer to each other: these wait for the garbage collector, which stops the loop."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from pathlib import Path

import pytest
from google.protobuf.message import Message

from tests.benchmark.hotpath import HotPath, Lane
from trimaran.api.messages import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from trimaran_h2 import frames as f

KV, LEASE = "/etcdserverpb.KV/", "/etcdserverpb.Lease/"
PUT = PutRequest(key=b"k", value=b"v")
UNARY: dict[str, Message] = {
    f"{KV}Put": PUT,
    f"{KV}Range": RangeRequest(key=b"k"),
    f"{KV}Txn": TxnRequest(success=[RequestOp(request_put=PUT)]),
}
STREAMS: dict[str, Message] = {
    f"{LEASE}LeaseKeepAlive": LeaseKeepAliveRequest(ID=7),
    "/etcdserverpb.Watch/Watch": WatchRequest(create_request=WatchCreateRequest(key=b"k")),
}


@pytest.fixture
def lane(tmp_path: Path) -> Iterator[Lane]:
    path = HotPath(tmp_path)
    lane = Lane(path)
    lane.send(lane.unary(f"{LEASE}LeaseGrant", LeaseGrantRequest(ID=7, TTL=600)))
    yield lane
    path.close()


def call(lane: Lane, path: str) -> None:
    if path in UNARY:
        lane.send(lane.unary(path, UNARY[path]))
        return
    stream = lane.open(path)
    assert lane.send(lane.part(stream, [STREAMS[path]]))
    lane.send(f.reset_frame(stream, f.ErrorCode.CANCEL))


@pytest.mark.parametrize("path", [*UNARY, *STREAMS])
def test_a_call_leaves_nothing_to_the_garbage_collector(lane: Lane, path: str) -> None:
    call(lane, path)  # the first one creates the long-lived objects
    gc.disable()
    try:
        while gc.collect():  # garbage of earlier tests may take several passes, if it has finalizers
            pass
        call(lane, path)
        assert gc.collect() == 0
    finally:
        gc.enable()
