"""Every route: sends the same requests to trimaran and to Debian's etcd 3.4, and compares the responses.

Intended differences are in NEWER, LATER and `comparable`; docs/reference/compatibility.md gives the reasons.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.plugins.frontend.etcd.gateway.asking import Response, ask, b64
from tests.servers import Server, etcd, require_tool, running, trimaran
from trimaran_etcd.gateway.routes import paths

MEMBER = "10276657743932975437"  # computed from etcd's default name and URL
#: Values that are different at every server.
VARY = {
    *("raft_term", "hash", "compact_revision", "version", "dbSize", "dbSizeInUse", "raftIndex", "raftTerm"),
    *("raftAppliedIndex", "leader", "token", "clientURLs", "storageVersion", "dbSizeQuota", "blob", "remaining_bytes"),
    *("downgradeInfo", "hash_revision"),
}

Step = tuple[str, Any]
KV: list[Step] = [
    ("kv/put", {"key": b64("a"), "value": b64("1")}),
    ("kv/put", {"key": b64("a"), "value": b64("2"), "prev_kv": True}),
    ("kv/put", {"key": b64("a"), "ignore_value": True, "lease": "0", "ignoreLease": True}),
    ("kv/put", {"key": b64(b"\xff\x00"), "value": ""}),
    ("kv/put", {"value": b64("no key")}),
    ("kv/put", {"key": b64("a"), "lease": "12345"}),
    ("kv/range", {"key": b64("a")}),
    ("kv/range", {"key": b64("a"), "range_end": b64("b"), "limit": "1", "sort_order": "DESCEND", "sort_target": "MOD"}),
    ("kv/range", {"key": "AA==", "rangeEnd": "AA==", "sortOrder": 1, "limit": 1}),
    ("kv/range", {"key": "AA==", "range_end": "AA==", "count_only": True}),
    ("kv/range", {"key": "AA==", "range_end": "AA==", "keys_only": True, "serializable": True}),
    ("kv/range", {"key": b64("a"), "revision": "2"}),
    ("kv/range", {"key": b64("a"), "revision": "1000"}),
    ("kv/range", {"key": b64("nosuch")}),
    ("kv/range", {"key": b64("a"), "unknown": {"a": [1, {"b": None}]}, "limit": None}),
    ("kv/range", {}),
    ("kv/range", b""),
    ("kv/range", b'{"key":"YQ=="} and what follows is not looked at'),
    (
        "kv/txn",
        {
            "compare": [
                {"key": b64("a"), "target": "VALUE", "value": b64("2"), "result": "EQUAL"},
                {"key": b64("a"), "target": "MOD", "mod_revision": "1", "result": "GREATER"},
                {"key": b64("zz"), "target": "CREATE", "createRevision": 0},
            ],
            "success": [
                {"request_range": {"key": b64("a")}},
                {"requestPut": {"key": b64("b"), "value": b64("3"), "prevKv": True}},
                {"request_txn": {"success": [{"request_delete_range": {"key": b64("b"), "prev_kv": True}}]}},
            ],
        },
    ),
    (
        "kv/txn",
        {"compare": [{"key": b64("a"), "target": "VERSION", "version": "77"}], "failure": [{"request_range": {}}]},
    ),
    ("kv/txn", {"compare": [{"key": b64("a"), "target": "VERSION", "version": "77"}]}),
    ("kv/deleterange", {"key": b64("a"), "prev_kv": True}),
    ("kv/deleterange", {"key": "AA==", "range_end": "AA=="}),
    ("kv/deleterange", {}),
    ("kv/compaction", {"revision": "3"}),
    ("kv/compaction", {"revision": 1000}),
    ("kv/compaction", {"revision": "3", "physical": True}),
]
LEASES: list[Step] = [
    ("lease/grant", {"TTL": "600", "ID": "77"}),
    ("lease/grant", {"TTL": 600, "ID": 77}),
    ("lease/grant", {"TTL": "9000000001"}),
    ("lease/grant", {"TTL": 60, "ID": "-3"}),
    ("kv/put", {"key": b64("leased"), "lease": "77"}),
    ("lease/timetolive", {"ID": "77", "keys": True}),
    ("kv/lease/timetolive", {"ID": 77}),
    ("lease/timetolive", {"ID": "1"}),
    ("lease/leases", {}),
    ("kv/lease/leases", {}),
    ("lease/keepalive", {"ID": "77"}),
    ("lease/keepalive", b'{"ID":"77"} {"ID":"1"}\n{"ID":-3}'),
    ("lease/revoke", {"ID": "77"}),
    ("kv/lease/revoke", {"ID": "-3"}),
    ("lease/revoke", {"ID": "77"}),
]
CLUSTER: list[Step] = [
    ("cluster/member/list", {}),
    ("cluster/member/add", {}),
    ("cluster/member/add", {"peerURLs": ["nonsense"]}),
    ("cluster/member/add", {"peerURLs": ["http://localhost:2380"]}),
    ("cluster/member/remove", {"ID": "5"}),
    ("cluster/member/update", {"ID": "5", "peerURLs": ["http://localhost:1"]}),
    ("cluster/member/promote", {"ID": "5"}),
    ("cluster/member/promote", {"ID": MEMBER}),
]
MAINTENANCE: list[Step] = [
    ("maintenance/status", {}),
    ("maintenance/alarm", {}),
    ("maintenance/alarm", {"action": "ACTIVATE", "memberID": MEMBER, "alarm": "CORRUPT"}),
    ("kv/put", {"key": b64("a")}),
    ("maintenance/alarm", {"action": "GET", "alarm": "CORRUPT"}),
    ("maintenance/alarm", {"action": "DEACTIVATE", "memberID": MEMBER, "alarm": "CORRUPT"}),
    ("maintenance/defragment", {}),
    ("maintenance/hash", {}),
    ("maintenance/transfer-leadership", {"targetID": "5"}),
]
#: Without a repeated call, which takes one revision more than in etcd (docs/reference/compatibility.md).
LOCKS: list[Step] = [
    ("lease/grant", {"TTL": 600, "ID": "4660"}),
    ("lock/lock", {"name": b64("l"), "lease": "4660"}),
    ("lock/unlock", {"key": b64("l/1234")}),
    ("lock/unlock", {"key": b64("nosuch")}),
    ("lock/lock", {"name": b64("l"), "lease": "99"}),
    ("election/leader", {"name": b64("e")}),
    ("election/campaign", {"name": b64("e"), "lease": "4660", "value": b64("me")}),
    ("election/leader", {"name": b64("e")}),
    ("election/proclaim", {"leader": {"name": b64("e"), "key": b64("e/1234"), "rev": "1", "lease": "4660"}}),
    ("election/proclaim", {}),
    ("election/resign", {"leader": {"name": b64("e"), "key": b64("e/1234"), "rev": "1", "lease": "4660"}}),
    ("election/resign", {}),
]
AUTH: list[Step] = [
    ("auth/enable", {}),
    ("auth/authenticate", {"name": "root", "password": "r"}),
    ("auth/user/add", {"name": "root", "password": "r"}),
    ("auth/user/add", {"name": "root", "password": "r"}),
    ("auth/user/add", {"name": "u", "password": "p", "options": {"no_password": False}}),
    ("auth/user/add", {}),
    ("auth/role/add", {"name": "r"}),
    ("auth/role/add", {"name": "r"}),
    ("auth/role/grant", {"name": "r", "perm": {"permType": "READWRITE", "key": b64("k"), "range_end": b64("l")}}),
    ("auth/role/grant", {"name": "nosuch", "perm": {"permType": "READ", "key": b64("k")}}),
    ("auth/role/get", {"role": "r"}),
    ("auth/role/list", {}),
    ("auth/user/grant", {"user": "u", "role": "r"}),
    ("auth/user/grant", {"user": "u", "role": "nosuch"}),
    ("auth/user/get", {"name": "u"}),
    ("auth/user/list", {}),
    ("auth/user/changepw", {"name": "u", "password": "q"}),
    ("auth/user/revoke", {"name": "u", "role": "r"}),
    ("auth/user/revoke", {"name": "u", "role": "r"}),
    ("auth/role/revoke", {"role": "r", "key": b64("k"), "range_end": b64("l")}),
    ("auth/role/revoke", {"role": "r", "key": b64("k"), "range_end": b64("l")}),
    ("auth/role/delete", {"role": "r"}),
    ("auth/role/delete", {"role": "r"}),
    ("auth/user/delete", {"name": "u"}),
    ("auth/user/delete", {"name": "u"}),
    ("auth/disable", {}),
    ("auth/user/grant", {"user": "root", "role": "root"}),
    ("auth/enable", {}),
    ("auth/user/list", {}),
    ("kv/range", {"key": b64("a")}),
    ("auth/authenticate", {"name": "root", "password": "wrong"}),
]
BAD: list[Step] = [
    *[
        ("kv/range", body)
        for body in (b'{"key":', b'{"key":"!!"}', b"[]", b"5", b'"x"', b"{key:1}", b"\xff", b"[" * 20_000)
    ],
    ("kv/range", {"key": 5}),
    ("kv/range", {"key": b64("a"), "serializable": "true"}),
    ("kv/range", {"key": b64("a"), "limit": "x"}),
    ("kv/range", {"key": b64("a"), "limit": True}),
    ("kv/range", {"key": b64("a"), "limit": "1.5"}),
    ("kv/range", {"key": b64("a"), "limit": "9223372036854775808"}),
    ("kv/txn", {"success": {"request_put": {}}}),
    ("kv/txn", {"compare": ["x"]}),
    ("cluster/member/add", {"peerURLs": "x"}),
    ("cluster/member/add", {"peerURLs": [5]}),
]
SCRIPTS = {
    "kv": KV,
    "leases": LEASES,
    "cluster": CLUSTER,
    "maintenance": MAINTENANCE,
    "locks": LOCKS,
    "auth": AUTH,
    "bad": BAD,
}
#: Endless streams, which test_streams.py covers; and LATER, the routes that etcd 3.4 does not have.
ELSEWHERE = {"watch", "election/observe", "maintenance/snapshot"}
LATER = {"auth/status", "maintenance/downgrade", "maintenance/hashkv", "history/times", "tokens/revoke"}
LATER |= {f"diagnostics/{name}" for name in ("top", "connections", "watches", "leases", "describe")}


#: Fields that etcd 3.4 does not have, or not in these messages.
NEWER = {
    "maintenance/alarm": {"header"},
    "maintenance/status": {"storageVersion", "dbSizeQuota", "downgradeInfo"},
}


def normal(value: Any) -> Any:
    if isinstance(value, dict):
        # The remaining time of a lease is rounded differently (docs/reference/compatibility.md).
        vary = VARY | {"TTL"} if "grantedTTL" in value else VARY
        return {name: "varies" if name in vary else normal(inner) for name, inner in value.items()}
    if isinstance(value, list):
        return [normal(inner) for inner in value]
    return value


def objects(answer: Response) -> list[Any]:
    return [normal(json.loads(line)) for line in answer.body.splitlines()]


def comparable(path: str, answer: Response, same_texts: bool) -> tuple[int, str, list[Any]]:
    """Status, type and body. For errors, the code; and the text, if it comes from the member at both servers."""
    status = answer.status
    bodies: list[Any] = []
    if status >= 400:
        body = answer.json
        if body["code"] == 9:
            status = 400  # Debian's etcd 3.4 sends 412
        bodies = [body["code"], body["message"] if same_texts else ""]
    else:
        dropped = NEWER.get(path, set())
        bodies = [{name: value for name, value in body.items() if name not in dropped} for body in objects(answer)]
    return status, answer.fields["content-type"], bodies


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[Server, Server]]:
    require_tool("etcd")
    with running(trimaran(tmp_path / "trimaran")) as ours, running(etcd(tmp_path / "etcd")) as theirs:
        yield ours, theirs


@pytest.mark.long
@pytest.mark.parametrize("name", SCRIPTS)
def test_responses_match_etcd(name: str, pair: tuple[Server, Server]) -> None:
    ours, theirs = pair
    different = []
    for path, body in SCRIPTS[name]:
        got, wanted = (comparable(path, ask(server, f"/v3/{path}", body), name != "bad") for server in (ours, theirs))
        if got != wanted:
            different.append(f"{path} {body!r:.200}\n  trimaran {got}\n  etcd     {wanted}")
    assert not different, "\n".join(different)


def test_every_route_is_tested() -> None:
    asked = {path for script in SCRIPTS.values() for path, _ in script}
    assert {path.removeprefix("/v3/") for path in paths()} == asked | ELSEWHERE | LATER


def test_routes_match_etcds_annotations() -> None:
    """etcd api/etcdserverpb/rpc.proto and the two services beside it have 51 paths."""
    assert (
        len([path for path in paths() if not path.startswith(("/v3/history/", "/v3/tokens/", "/v3/diagnostics/"))])
        == 51
    )


@pytest.mark.parametrize("path", sorted(LATER))
def test_routes_added_after_3_4_are_served(path: str, member: Server) -> None:
    response = ask(member, f"/v3/{path}", {})
    is_refused = path in ("maintenance/downgrade", "tokens/revoke")
    assert response.json["message"].startswith("etcdserver:") if is_refused else response.json["header"]
    assert ask(member, f"/v3beta/{path}", {}).status == response.status


def test_beta_paths_are_aliases(member: Server) -> None:
    put = ask(member, "/v3beta/kv/put", {"key": b64("beta"), "value": b64("1")})
    assert put.status == 200
    [kv] = ask(member, "/v3/kv/range", {"key": b64("beta")}).json["kvs"]
    assert base64.b64decode(kv["value"]) == b"1"


@pytest.mark.parametrize(
    ("path", "method", "status"),
    [
        ("/v3/kv/nosuch", "POST", 404),
        ("/v3/", "POST", 404),
        ("/v3/kv/range/", "POST", 404),
        ("/v3alpha/kv/range", "POST", 404),
        ("/", "GET", 404),
        ("/v3/kv/range", "GET", 501),
        ("/v3/kv/range", "PUT", 501),
        ("/v3/kv/range", "DELETE", 501),
        ("/health", "POST", 405),
        ("/v3/kv/range", "OPTIONS", 200),
        ("/v3/kv/%72ange", "POST", 200),
        ("/v3/kv/range?key=AA==", "POST", 200),
    ],
)
def test_an_unknown_route_gets_etcds_status(path: str, method: str, status: int, either: Server) -> None:
    response = ask(either, path, {"key": b64("a")}, method)
    assert response.status == (405 if status == 501 and either.kind == "etcd" else status)  # etcd before 3.6
