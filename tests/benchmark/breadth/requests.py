"""Rows for gRPC and JSON. Only the server's CPU time counts, because both sides get the same client."""

import json
import sys
import urllib.request
from functools import partial

from google.protobuf.json_format import MessageToJson

from tests.benchmark import load
from tests.benchmark.breadth.sides import END, PREFIX, VALUE_BYTES, Row
from trimaran import Get, Put
from trimaran.api import messages as pb

REQUESTS = 5_000
_PUT = pb.PutRequest(key=b"hot", value=bytes(VALUE_BYTES))
_ALL = partial(pb.RangeRequest, key=PREFIX, range_end=END)
#: {operation: (its RPC, its JSON route, a function from the side to the request)}
_SMALL = {
    "put": ("Put", "put", lambda _side: _PUT),
    "get": ("Range", "range", lambda side: pb.RangeRequest(key=side.keys[0])),
    "txn": (
        "Txn",
        "txn",
        lambda side: pb.TxnRequest(
            compare=[pb.Compare(key=side.keys[0], result=pb.Compare.GREATER)], success=[pb.RequestOp(request_put=_PUT)]
        ),
    ),
    "list of 10 keys": ("Range", "range", lambda side: _ALL(range_end=sorted(side.keys)[10])),
}


def _load(method, _route, request, side):
    work = load.Work("", f"/etcdserverpb.KV/{method}", request(side))
    side.client.call(work.path, work.request, pb.PutResponse)  # h2load would not notice a gRPC error
    with side.timed(REQUESTS):
        load.run(side.server.url, work, load.Shape(10, 10), REQUESTS, side.folder)


def _json_load(_method, route, request, side):
    (body := side.folder / "body").write_text(MessageToJson(request(side), indent=None))
    with side.timed(REQUESTS):
        output = side.run("h2load", "--h1", "-c8", f"-n{REQUESTS}", "-d", body, f"{side.server.url}/v3/kv/{route}")
    load.parse(output.decode())


def _range(side, request):
    return side.client.call("/etcdserverpb.KV/Range", request, pb.RangeResponse)


def _list(side, *, is_old=False, **fields):
    with side.timed():
        response = _range(side, _ALL(revision=side.old_revision * is_old, **fields))
    assert response.count == len(side.keys)


def _pages(side, *, is_old=False):
    with side.timed():
        count = sum(1 for _ in side.client.scan(PREFIX, page_size=500, revision=side.old_revision * is_old))
    assert count == len(side.keys)


def _json_list(side):
    with (
        side.timed(),
        urllib.request.urlopen(f"{side.server.url}/v3/kv/range", MessageToJson(_ALL()).encode()) as reply,
    ):
        body = reply.read()
    assert len(json.loads(body)["kvs"]) == len(side.keys)


def _catch_up(side):
    with side.timed(), side.client.watch_prefix(PREFIX, start_revision=side.old_revision + 1) as watch:
        for _ in side.keys:
            next(watch)


def _leases(side):
    with side.timed(200):
        for _ in range(200):
            lease_id = side.client.lease_grant(60).id
            side.client.lease_renew(lease_id)
            side.client.lease_time_to_live(lease_id)
            side.client.lease_revoke(lease_id)


def _revocation(side):
    lease_id = side.client.lease_grant(600).id
    for at in range(0, len(side.keys) // 10, 100):
        side.client.txn(success=[Put(f"leased/{at + number}", b"", lease_id) for number in range(100)])
    side.settle()
    with side.timed():
        side.client.lease_revoke(lease_id)
        side.settle()


def _maintenance(work, side):
    with side.timed():
        work(side.client)


def _with_its_aftermath(work, side):
    """A server may respond before it has stored the result."""
    with side.timed():
        work(side.client)
        side.settle()


def _snapshot(client):
    with client.maintenance.snapshot() as snapshot:
        assert sum(map(len, snapshot))


def _logins(side):
    auth = side.client.auth
    auth.user_add("root", "a password")
    auth.user_grant_role("root", "root")
    auth.enable()
    with side.timed(5):
        for _ in range(5):
            auth.authenticate("root", "a password")


def _revert(side):
    """Undo the delete of all keys. etcd has no such command, so both sides get trimaran's."""
    before = side.client.request(Get("hot")).revision - 1
    command = [sys.executable, "-m", "trimaran", "--endpoints", side.server.url, "--command-timeout=5m"]
    with side.timed():
        side.run(*command, "revert", PREFIX, "--prefix", f"--to-rev={before}", "--yes")
        side.settle()
    assert side.client.get_prefix(PREFIX, count_only=True).count == len(side.keys)


def _compact(client):
    client.compact(client.put("hot", b"").revision, physical=True)


LOADS = [
    *(Row(name, "gRPC", partial(_load, *each)) for name, each in _SMALL.items()),
    *(Row(name, "JSON", partial(_json_load, *each)) for name, each in _SMALL.items()),
]
ROWS = [
    Row("list", "gRPC", _list),
    Row("list", "JSON", _json_list),
    Row("list of keys only", "gRPC", partial(_list, keys_only=True)),
    Row("count", "gRPC", partial(_list, count_only=True)),
    Row("last 10 keys", "gRPC", partial(_list, limit=10, sort_order="DESCEND")),
    Row("10 newest keys", "gRPC", partial(_list, limit=10, sort_order="DESCEND", sort_target="MOD")),
    Row("list sorted by value", "gRPC", partial(_list, sort_order="ASCEND", sort_target="VALUE")),
    Row("list at an old revision", "gRPC", partial(_list, is_old=True)),
    Row("pages", "gRPC", _pages),
    Row("pages at an old revision", "gRPC", partial(_pages, is_old=True)),
    Row("a watch catches up", "gRPC", _catch_up),
    Row("grant, renew, read and revoke a lease", "gRPC", _leases, sized=False),
    Row("hashkv", "gRPC", partial(_maintenance, lambda client: client.maintenance.hash_kv())),
    Row("snapshot", "gRPC", partial(_maintenance, _snapshot)),
    Row("revoke a lease with a tenth of the keys", "gRPC", _revocation),
]
#: These end the history, the keys, and the access without a login.
LAST_ROWS = [
    Row("compaction", "gRPC", partial(_with_its_aftermath, _compact), repeatable=False),
    Row("defragmentation", "gRPC", partial(_maintenance, lambda client: client.maintenance.defragment())),
    Row("delete all keys", "gRPC", partial(_with_its_aftermath, lambda client: client.delete_prefix(PREFIX)), False),
    Row("`revert` of a delete of all keys", "gRPC", _revert, repeatable=False),
    Row("login", "gRPC", _logins, repeatable=False, sized=False),
]
