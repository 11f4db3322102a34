"""Requests from web pages are refused, unless their origin is the member's own or is listed in --cors."""

from __future__ import annotations

from dataclasses import replace

import grpc
import pytest

from tests.plugins.frontend.etcd.gateway.asking import ask, b64
from tests.servers import free_port, running, trimaran
from trimaran.api.messages import PutRequest
from trimaran_etcd.gateway.origins import Origins

FOREIGN, LISTED = "https://page.example", "https://app.example"
KEY = {"key": b64("a")}


@pytest.fixture(scope="module")
def metrics_url():
    return f"http://127.0.0.1:{free_port()}"


@pytest.fixture(scope="module")
def member(tmp_path_factory, metrics_url):
    flags = ["--storage=memory", f"--cors={LISTED}", f"--listen-metrics-urls={metrics_url}"]
    flags += ["--advertise-client-urls", "http://Member.example:2379", "--host-whitelist=*,Named.example"]
    with running(trimaran(tmp_path_factory.mktemp("member"), *flags)) as server:
        yield server


@pytest.mark.parametrize(
    ("origin", "host", "site", "is_allowed"),
    [
        (None, "kv.example", None, True),
        ("http://127.0.0.1:2379", "127.0.0.1:2379", "same-origin", True),
        ("http://10.0.0.1:2379", "10.0.0.1:2379", None, True),
        ("http://[::1]:2379", "[::1]:2379", None, True),
        ("http://localhost:9", "localhost:9", None, True),
        ("http://kv.localhost", "kv.localhost", None, True),
        ("https://kv.example", "kv.example", None, True),
        ("https://kv.example", "127.0.0.1:2379", "same-origin", True),  # a proxy rewrites Host
        ("null", "127.0.0.1:2379", "same-origin", True),  # the member's page, under its referrer policy
        ("http://listed.example", "127.0.0.1:2379", "cross-site", True),
        ("http://localhost:3000", "localhost:2379", "same-site", False),
        ("http://10.0.0.2", "10.0.0.1:2379", None, False),
        ("http://localhost", "localhost", "cross-site", False),  # the same name with another scheme
        ("http://page.example:2379", "page.example:2379", None, False),
        ("http://page.example:2379", "page.example:2379", "same-origin", False),
        ("http://localhost.page.example", "localhost.page.example", None, False),
        ("http://127.0.0.1.page.example", "127.0.0.1.page.example", None, False),
        ("http://[", "[", None, False),
        ("null", "127.0.0.1:2379", None, False),
        ("", "", None, False),
    ],
)
def test_only_own_and_listed_origins_are_allowed(origin, host, site, is_allowed):
    headers = {name: value for name, value in (("origin", origin), ("sec-fetch-site", site)) if value is not None}
    refusal = Origins(["http://Listed.example/"]).refusal(headers, host)
    assert (not refusal) == is_allowed


def test_no_origin_is_listed_by_default(tmp_path):
    with running(trimaran(tmp_path, "--storage=memory")) as server:
        response = ask(server, "/v3/kv/range", KEY, Origin=FOREIGN)
    assert response.status == 403
    assert "access-control-allow-origin" not in response.fields


@pytest.mark.parametrize("path", ["/v3/kv/put", "/v3beta/kv/put"])
def test_only_a_listed_page_can_write(member, path):
    key = {"key": b64(path)}
    refused = ask(member, path, key, Origin=FOREIGN, Content_Type="text/plain")
    assert refused.status == 403
    assert FOREIGN in refused.json["message"]
    assert "--cors" in refused.json["message"]
    assert "kvs" not in ask(member, "/v3/kv/range", key).json
    assert ask(member, path, key, Origin=LISTED).status == 200


@pytest.mark.parametrize("method", ["GET", "POST", "OPTIONS"])
@pytest.mark.parametrize("path", ["/v3/watch", "/metrics", "/health", "/readyz", "/version", "/debug/vars"])
def test_every_path_refuses_a_foreign_page(member, path, method):
    assert ask(member, path, None, method, Origin=FOREIGN).status == 403


@pytest.mark.parametrize("path", ["/v3/kv/nosuch", "/v3/kv/range", "/nosuch"])
def test_a_listed_page_can_read_errors(member, path):
    response = ask(member, path, Origin=LISTED)
    assert (response.status >= 400, response.fields["access-control-allow-origin"]) == (True, LISTED)


def test_the_metrics_port_refuses_a_foreign_page(member, metrics_url):
    port = replace(member, url=metrics_url)
    assert ask(port, "/metrics", Origin=FOREIGN).status == 403
    assert ask(port, "/metrics", Origin=LISTED).status == 200
    assert ask(port, "/metrics", Host="kv.example").status == 200


def test_grpc_refuses_a_foreign_page(member):
    request = PutRequest(key=b"grpc").SerializeToString()
    with grpc.insecure_channel(member.address) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        with pytest.raises(grpc.RpcError) as refused:
            put(request, metadata=[("origin", FOREIGN)], timeout=30)
        assert refused.value.code() is grpc.StatusCode.PERMISSION_DENIED
        put(request, metadata=[("origin", LISTED)], timeout=30)


@pytest.mark.parametrize(("name", "status"), [("member.example", 200), ("named.example", 200), ("page.example", 403)])
def test_a_page_without_tls_needs_an_advertised_or_whitelisted_name(member, name, status):
    assert ask(member, "/v3/kv/range", KEY, Host=f"{name}:80", Origin=f"http://{name}:80").status == status


def test_a_refused_console_gets_its_scripts(member):
    """Browsers send Origin for a module script. Without it, the console could not show why its calls fail."""
    assert ask(member, "/console/api.js", Host="page.example", Origin="http://page.example").status == 200


def test_listed_origin_may_have_its_default_port():
    listed = Origins(["https://a.example:443", "http://b.example:80/", "https://c.example:80"]).listed
    assert listed == {"https://a.example", "http://b.example", "https://c.example:80"}
