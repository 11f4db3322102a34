"""Tokens in `Authorization`, certificates, CORS, deadlines; the size of a request."""

from __future__ import annotations

import base64
import json
import shutil
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from pathlib import Path

import pytest

from tests.plugins.frontend.etcd.gateway.asking import ask, b64, streaming
from tests.plugins.frontend.etcd.gateway.bench import Bench
from tests.plugins.frontend.etcd.peer import EchoMember
from tests.servers import ETCD, Server, etcd, require_tool, running, trimaran
from trimaran.api.call import Call, Method
from trimaran.hooks.auth import CertificateName
from trimaran_etcd.gateway.origins import Origins


@pytest.fixture(params=["trimaran", ETCD])
def guarded(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    """A server with auth on, and a user `u` who may read and write keys in [k, l)."""
    if request.param == "etcd":
        require_tool("etcd")
    with running((trimaran if request.param == "trimaran" else etcd)(tmp_path)) as server:
        for path, body in [
            ("auth/user/add", {"name": "root", "password": "r"}),
            ("auth/user/add", {"name": "u", "password": "p"}),
            ("auth/role/add", {"name": "some"}),
            (
                "auth/role/grant",
                {"name": "some", "perm": {"permType": "READWRITE", "key": b64("k"), "range_end": b64("l")}},
            ),
            ("auth/user/grant", {"user": "u", "role": "some"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/enable", {}),
        ]:
            assert ask(server, f"/v3/{path}", body).status == 200
        yield server


def token(server: Server, name: str, password: str) -> str:
    return str(ask(server, "/v3/auth/authenticate", {"name": name, "password": password}).json["token"])


def test_a_token_in_the_authorization_header_identifies_the_caller(guarded: Server) -> None:
    mine = token(guarded, "u", "p")
    assert ask(guarded, "/v3/kv/put", {"key": b64("k1"), "value": b64("v")}, Authorization=mine).status == 200
    assert ask(guarded, "/v3/kv/range", {"key": b64("k1")}, Grpc_Metadata_Token=mine).json["count"] == "1"
    denied = ask(guarded, "/v3/kv/put", {"key": b64("z")}, Authorization=mine)
    assert (denied.status, denied.json["message"]) == (403, "etcdserver: permission denied")
    root = token(guarded, "root", "r")
    assert ask(guarded, "/v3/auth/user/list", {}, Authorization=root).json["users"] == ["root", "u"]
    assert ask(guarded, "/v3/auth/user/list", {}, Authorization=mine).status == 403


def test_requests_without_a_valid_token_are_refused(guarded: Server) -> None:
    """Patroni and other clients look for exactly these texts."""
    nobody = ask(guarded, "/v3/kv/range", {"key": b64("k1")})
    assert (nobody.status, nobody.json["code"], nobody.json["message"]) == (400, 3, "etcdserver: user name is empty")
    stranger = ask(guarded, "/v3/kv/range", {"key": b64("k1")}, Authorization="nonsense")
    assert (stranger.status, stranger.json["code"]) == (401, 16)
    assert stranger.json["message"] == "etcdserver: invalid auth token"


def test_a_stream_is_authenticated_by_its_token(guarded: Server) -> None:
    mine = token(guarded, "u", "p")
    request = {"create_request": {"key": b64("k2")}}
    with streaming(guarded, "/v3/watch", request, Authorization=mine) as stream:
        assert stream.next()["result"]["created"]
        assert ask(guarded, "/v3/kv/put", {"key": b64("k2"), "value": b64("v")}, Authorization=mine).status == 200
        assert base64.b64decode(stream.next()["result"]["events"][0]["kv"]["value"]) == b"v"
    with streaming(guarded, "/v3/watch", request, Authorization="nonsense") as stream:
        reported = stream.next()["result"]
        assert reported["canceled"] is True
        assert "invalid auth token" in reported["cancel_reason"]


def test_probes_need_no_token(guarded: Server) -> None:
    assert ask(guarded, "/health").json["health"] == "true"
    assert ask(guarded, "/version").status == 200


def test_bearer_tokens_are_accepted_in_the_usual_http_form(tmp_path: Path) -> None:
    with running(trimaran(tmp_path)) as server:
        for path, body in [
            ("auth/user/add", {"name": "root", "password": "r"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/enable", {}),
        ]:
            assert ask(server, f"/v3/{path}", body).status == 200
        bearer = f"Bearer {token(server, 'root', 'r')}"
        assert ask(server, "/v3/auth/user/list", {}, Authorization=bearer).status == 200


@pytest.mark.parametrize(
    ("fields", "caller"),
    [
        ("", "alice"),  # a program, not a browser
        ("origin: https://elsewhere.example\r\n", ""),
        ("origin: https://elsewhere.example\r\nsec-fetch-site: cross-site\r\n", ""),
        ("origin: null\r\n", ""),
        ("origin: https://member.example:2379\r\n", "alice"),
    ],
)
def test_a_client_certificate_does_not_authenticate_a_cross_origin_request(fields: str, caller: str) -> None:
    """A browser sends the user's certificate for scripts of any page, and a form's POST without a CORS preflight."""
    member = EchoMember()
    seen = []

    def note(call: Call, message: bytes) -> None:
        del message
        seen.append((call.common_name, getattr(call.common_name, "organizations", ())))
        call.reply(b"")

    member.methods = {"/etcdserverpb.KV/Range": Method("/etcdserverpb.KV/Range", False, False, note)}
    bench = Bench(member, origins=Origins(["*"]))
    bench.connection = bench.connect(CertificateName("alice", ["payments"]))
    head = f"POST /v3/kv/range HTTP/1.1\r\nhost: member.example:2379\r\n{fields}content-length: 2\r\n\r\n"
    bench.send(head.encode() + b"{}")
    assert seen == [(caller, ("payments",) if caller else ())]


@pytest.mark.parametrize("kind", ["trimaran", ETCD])
def test_cors_can_allow_any_origin(kind: str, tmp_path: Path) -> None:
    if kind == "etcd":
        require_tool("etcd")
    make = trimaran if kind == "trimaran" else etcd
    with running(make(tmp_path, "--cors", "*")) as server:
        response = ask(server, "/v3/kv/range", {"key": b64("a")}, Origin="http://page.example")
        preflight = ask(server, "/v3/kv/range", None, "OPTIONS", Origin="http://page.example")
    assert (response.status, response.fields["access-control-allow-origin"]) == (200, "*")
    assert preflight.status == 200
    assert "authorization" in preflight.fields["access-control-allow-headers"]
    assert "POST" in preflight.fields["access-control-allow-methods"]


@pytest.mark.parametrize("kind", ["trimaran", "etcd"])
def test_cors_restricts_the_allowed_origins(kind: str, tmp_path: Path) -> None:
    if kind == "etcd":
        require_tool("etcd")
    make = trimaran if kind == "trimaran" else etcd
    with running(make(tmp_path, "--cors", "http://one.example:81,http://two.example:81")) as server:
        for origin, allowed in [
            ("http://one.example:81", "http://one.example:81"),
            ("http://two.example:81", "http://two.example:81"),
            ("http://three.example:81", None),
        ]:
            response = ask(server, "/v3/kv/range", {"key": b64("a")}, Origin=origin)
            assert response.fields.get("access-control-allow-origin") == allowed
        assert "access-control-allow-origin" not in ask(server, "/version").fields


def test_responses_have_a_date_header(either: Server) -> None:
    """RFC 9110 6.6.1"""
    for path, body in (("/version", None), ("/v3/kv/range", {"key": b64("a")}), ("/v3/nosuch", {})):
        reported = parsedate_to_datetime(ask(either, path, body).fields["date"])
        assert abs((datetime.now(UTC) - reported).total_seconds()) < 3600


def test_the_gateway_can_be_turned_off(tmp_path: Path) -> None:
    with running(trimaran(tmp_path, "--no-enable-grpc-gateway")) as server:
        assert ask(server, "/v3/kv/range", {"key": b64("a")}).status == 404
        assert ask(server, "/health").status == 200


def test_grpc_timeout_is_a_deadline(either: Server) -> None:
    lease = ask(either, "/v3/lease/grant", {"TTL": 60}).json["ID"]
    other = ask(either, "/v3/lease/grant", {"TTL": 60}).json["ID"]
    assert ask(either, "/v3/lock/lock", {"name": b64("late"), "lease": lease}).status == 200
    late = ask(either, "/v3/lock/lock", {"name": b64("late"), "lease": other}, Grpc_Timeout="100m")
    assert (late.status, late.json["code"], late.json["message"]) == (504, 4, "context deadline exceeded")
    bad = ask(either, "/v3/kv/range", {"key": b64("a")}, Grpc_Timeout="1x")
    assert (bad.status, bad.json["message"]) == (400, "invalid grpc-timeout: 1x")


def test_an_oversized_request_is_refused_with_etcds_message(either: Server) -> None:
    response = ask(either, "/v3/kv/put", {"key": b64("large"), "value": b64(bytes(1_600_000))})
    assert (response.status, response.json["message"]) == (400, "etcdserver: request is too large")
    within = ask(either, "/v3/kv/put", {"key": b64("large"), "value": b64(bytes(1_500_000))})
    assert within.status == 200
    kvs = ask(either, "/v3/kv/range", {"key": b64("large")}).json["kvs"]
    assert base64.b64decode(kvs[0]["value"]) == bytes(1_500_000)


def test_http2_behaves_like_http1(member: Server) -> None:
    """With curl: before a large body it waits for 100 (Continue) over HTTP/1.1, but not over HTTP/2."""
    curl = shutil.which("curl")
    if curl is None:
        pytest.skip("curl is not installed on this machine")
    body = json.dumps({"key": b64("curled"), "value": b64(bytes(1_300_000))})
    for version in ("--http1.1", "--http2-prior-knowledge", "--http2"):
        url = f"{member.url}/v3/kv/put"
        command = [curl, "-sS", "--max-time", "20", version, "-d", "@-", "-w", "%{http_code}", url]
        done = subprocess.run(command, input=body, capture_output=True, text=True, check=False, timeout=30)
        assert done.stdout.endswith("}200"), (version, done)


def test_a_long_token_is_accepted_when_it_arrives_in_pieces() -> None:
    member, seen = EchoMember(), []

    def note(call: Call, message: bytes) -> None:
        seen.append(call.metadata["authorization"])
        call.reply(b"")

    member.methods = {"/etcdserverpb.KV/Range": Method("/etcdserverpb.KV/Range", False, False, note)}
    bench = Bench(member)
    bench.send(b"POST /v3/kv/range HTTP/1.1\r\nhost: x\r\nauthorization: " + b"t" * 30_000)
    bench.send(b"\r\ncontent-length: 2\r\n\r\n{}")
    assert seen == ["t" * 30_000]
