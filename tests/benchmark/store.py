"""Requests of the benchmark to a server besides its loads: reading the store's revision, and filling it with keys."""

from __future__ import annotations

from pathlib import Path

import grpc

from tests.benchmark.load import KEY, MANY, VALUE, LoadError, Result, Shape, Work, run
from tests.servers import Server
from trimaran.api.messages import PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest

#: Requests in a first, short load, which shows how many requests fill the wanted time.
CALIBRATION_REQUESTS = 1_000
_TXN_PUTS = 100


def revision(server: Server) -> int:
    with grpc.insecure_channel(server.address) as channel:
        response: bytes = channel.unary_unary("/etcdserverpb.KV/Range")(
            RangeRequest(key=b"nothing").SerializeToString()
        )
    return RangeResponse.FromString(response).header.revision


def prepare(server: Server, keys: int) -> None:
    """Create the keys that loads read."""
    fill(server, MANY, keys)
    with grpc.insecure_channel(server.address) as channel:
        channel.unary_unary("/etcdserverpb.KV/Put")(PutRequest(key=KEY, value=VALUE).SerializeToString())


def fill(server: Server, prefix: bytes, keys: int, *, start: int = 0) -> None:
    """Put prefix00000000 and so on, numbered from `start` up to `keys`."""
    with grpc.insecure_channel(server.address) as channel:
        txn = channel.unary_unary("/etcdserverpb.KV/Txn")
        for at in range(start, keys, _TXN_PUTS):
            ops = [
                RequestOp(request_put=PutRequest(key=b"%s%08d" % (prefix, n), value=VALUE))
                for n in range(at, min(at + _TXN_PUTS, keys))
            ]
            txn(TxnRequest(success=ops).SerializeToString())


def load(server: Server, work: Work, shape: Shape, requests: int, folder: Path) -> Result:
    """Run one load, and check the store: a server that did not do the work must not count as a fast one."""
    before = revision(server)
    total, result = run(server.url, work, shape, requests, folder)
    made = revision(server) - before
    if made != total * work.writes:
        raise LoadError(f"{server.kind}: {total} requests of {work.name} made {made} revisions")
    return result


def requests_for(server: Server, work: Work, shape: Shape, seconds: float, folder: Path) -> int:
    """About how many requests take this long, measured with a short load."""
    least = shape.connections * shape.streams
    first = load(server, work, shape, max(least, round(CALIBRATION_REQUESTS / work.weight)), folder)
    return max(least, 20, round(first.rate * seconds))
