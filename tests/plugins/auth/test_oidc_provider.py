"""A real identity provider's tokens (npm's oidc-provider), sent to a member: a person's, a service's, and after new keys."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import select
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from http.cookiejar import CookieJar
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import parse_qs, urlencode, urlsplit
from urllib.request import HTTPCookieProcessor, HTTPRedirectHandler, OpenerDirector, Request, build_opener, urlopen

import grpc
import jwt
import pytest

from tests.compatibility.interop.etcdctl import etcdctl
from tests.doc_examples import shown
from tests.plugins.auth.calls import call
from tests.plugins.auth.keys import key
from tests.servers import ETCDCTL_ENV, REPOSITORY, Server, child_environment, free_port, require_tool, running, trimaran
from trimaran import connect_blocking
from trimaran.api import messages as m
from trimaran.api.errors import TokenPending

pytestmark = pytest.mark.long

#: Its major version; the newest release of it is installed.
PACKAGE = "oidc-provider@9"
SCRIPT = Path(__file__).with_name("provider.mjs")
BACK = "http://localhost/done"


class IdentityProvider(Server):
    def healthy(self) -> bool:
        try:
            with urlopen(f"{self.url}/.well-known/openid-configuration", timeout=5) as response:
                return bool(response.status == 200)
        except OSError:
            return False


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("node")
    command = [require_tool("npm"), "install", "--no-audit", "--no-fund", "--ignore-scripts", PACKAGE]
    subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=300)
    shutil.copy(SCRIPT, folder)
    return folder


def identity_provider(packages: Path, folder: Path, port: int, number: int = 0) -> IdentityProvider:
    """Describe a provider that signs with the key of this number."""
    jwk = json.loads(jwt.get_algorithm_by_name("RS256").to_jwk(key("RS256", number)))
    del jwk["key_ops"]
    folder.mkdir(exist_ok=True)
    keys = folder / f"{number}.json"
    keys.write_text(json.dumps({"keys": [{**jwk, "kid": f"key {number}", "use": "sig"}]}))
    command = [require_tool("node"), str(packages / SCRIPT.name), str(port), str(keys)]
    return IdentityProvider("oidc-provider", command, f"http://localhost:{port}", folder)


@pytest.fixture
def provider(packages: Path, tmp_path: Path) -> Iterator[IdentityProvider]:
    with running(identity_provider(packages, tmp_path / "provider", free_port())) as started:
        assert isinstance(started, IdentityProvider)
        yield started


class _Browser(HTTPRedirectHandler):
    """Follows redirects as far as the page that the client asked to be sent back to."""

    def redirect_request(self, request: Any, file: Any, code: int, text: str, headers: Any, url: str) -> Request | None:
        return None if url.startswith(BACK) else super().redirect_request(request, file, code, text, headers, url)


def id_token(provider: Server, person: str) -> str:
    """Sign a person in at the provider's pages, as a browser does, and fetch the ID token for it."""
    browser = build_opener(HTTPCookieProcessor(CookieJar()), _Browser())
    verifier = "v" * 43
    challenge = base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).decode().rstrip("=")
    asked = {
        "client_id": "trimaran",
        "response_type": "code",
        "redirect_uri": BACK,
        "scope": "openid email profile",
        "code_challenge": challenge,
        "code_challenge_method": "S256",
    }
    login = _page(browser, f"{provider.url}/auth?{urlencode(asked)}")
    consent = _page(browser, login, prompt="login", login=person, password="any")
    with pytest.raises(HTTPError) as back:
        _page(browser, consent, prompt="consent")
    [code] = parse_qs(urlsplit(back.value.headers["Location"]).query)["code"]
    back.value.close()
    response = fetched(
        provider,
        "",
        grant_type="authorization_code",
        code=code,
        redirect_uri=BACK,
        client_id="trimaran",
        code_verifier=verifier,
    )
    return str(response["id_token"])


def _page(browser: OpenerDirector, url: str, **form: str) -> str:
    """Open a page, or send its form; return where the next page's form leads."""
    with browser.open(url, urlencode(form).encode() if form else None, timeout=30) as response:
        found = re.search(r'<form[^>]* action="([^"]+)"', response.read().decode())
        assert found is not None
        return str(found[1])


def fetched(provider: Server, authorization: str, **form: str) -> dict[str, Any]:
    request = Request(f"{provider.url}/token", urlencode(form).encode())
    if authorization:
        request.add_header("Authorization", f"Basic {base64.b64encode(authorization.encode()).decode()}")
    with urlopen(request, timeout=30) as response:
        found: dict[str, Any] = json.loads(response.read())
        return found


def access_token(provider: Server, audience: str) -> str:
    """A service's token, for which no person signs in."""
    response = fetched(
        provider, "backup:secret", grant_type="client_credentials", resource=f"urn:{audience}", scope="api"
    )
    return str(response["access_token"])


def set_up(server: Server, user: str) -> None:
    """The user may read and write all keys that begin with `app/`."""
    for arguments in (
        ("user", "add", "root:stored"),
        ("user", "grant-role", "root", "root"),
        ("role", "add", "app"),
        ("role", "grant-permission", "app", "--prefix=true", "readwrite", "app/"),
        ("user", "add", user, "--no-password"),
        ("user", "grant-role", user, "app"),
        ("auth", "enable"),
    ):
        code, _, problems = etcdctl(server, *arguments)
        assert code == 0, problems


def put(server: Server, token: str, key: str = "app/k") -> str:
    """Over gRPC; the error's text, or nothing."""
    try:
        call(server, "KV/Put", m.PutRequest(key=key.encode()), m.PutResponse, token)
    except grpc.RpcError as error:
        return str(error.details())  # type: ignore[attr-defined]
    return ""


def until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        select.select([], [], [], 0.1)


def test_a_user_authenticates_with_an_id_token(provider: IdentityProvider, tmp_path: Path) -> None:
    setting = f"oidc,issuer={provider.url},audience=trimaran,user-claim=email"
    with running(trimaran(tmp_path / "member", "--auth-token", setting)) as server:
        set_up(server, "alice@example.org")
        alice = id_token(provider, "alice")
        assert put(server, alice) == ""
        assert put(server, alice, "other") == "etcdserver: permission denied"
        assert put(server, id_token(provider, "bob")) == "etcdserver: permission denied", "no user here"
        assert put(server, id_token(provider, "mallory")) == "etcdserver: invalid auth token", "not verified"
        forged = alice[:-4] + "AAAA"
        assert put(server, forged, "app/forged") == TokenPending.text, "the provider may have replaced its key"
        until(lambda: put(server, forged, "app/forged") == "etcdserver: invalid auth token")
        with connect_blocking(server.url, token=alice) as client:
            assert client.get("app/forged") is None
        request = Request(f"{server.url}/v3/kv/range", b'{"key": "YXBwL2s="}', {"Authorization": f"Bearer {alice}"})
        with urlopen(request, timeout=30) as response:
            assert json.loads(response.read())["count"] == "1"
        assert etcdctl(server, "--user=root:stored", "get", "app/k")[0] == 0, "passwords are good as well"
        log = server.log_path.read_text()
    assert "the provider has not verified its email" in log
    assert alice not in log


def test_groups_get_their_prefix_without_stored_users(provider: IdentityProvider, tmp_path: Path) -> None:
    policy = tmp_path / "policy.toml"
    policy.write_text('[roles.app]\ngroups = ["idp:payments"]\nallow = [{ prefix = "app/", access = "readwrite" }]')
    setting = f"oidc,issuer={provider.url},audience=trimaran,groups-prefix=idp:"
    flags = ("--auth-token", setting, "--authorization", "policy", "--policy-file", str(policy))
    with running(trimaran(tmp_path / "member", *flags)) as server:
        alice, bob, carol, dave = (id_token(provider, name) for name in ("alice", "bob", "carol", "dave"))
        until(lambda: put(server, alice) != TokenPending.text)
        assert put(server, alice) == put(server, carol) == ""
        assert put(server, alice, "other") == put(server, bob) == put(server, dave) == "etcdserver: permission denied"
        assert len(carol) > 10_000
        request = Request(f"{server.url}/v3/kv/range", b'{"key": "YXBwL2s="}', {"Authorization": f"Bearer {carol}"})
        with urlopen(request, timeout=30) as response:
            assert json.loads(response.read())["count"] == "1"
        with connect_blocking(server.url, token=carol) as client, client.watch("app/k") as watch:
            client.put("app/k", b"seen")
            assert next(watch).kv.value == b"seen"


def test_a_service_authenticates_with_an_access_token_across_a_key_rotation(
    provider: IdentityProvider, packages: Path, tmp_path: Path
) -> None:
    with running(
        trimaran(tmp_path / "member", "--auth-token", f"oidc,issuer={provider.url},audience=trimaran")
    ) as server:
        set_up(server, "backup")
        old = access_token(provider, "trimaran")
        assert put(server, old) == ""
        assert put(server, access_token(provider, "other")) == "etcdserver: invalid auth token"
        provider.stop()
        assert put(server, old) == "", "the provider is not needed for each request"
        with running(identity_provider(packages, provider.directory, provider.port, number=1)) as restarted:
            new = access_token(restarted, "trimaran")
            until(lambda: put(server, new) == "")
            assert put(server, old) == "etcdserver: invalid auth token", "its key is gone"


def test_two_teams_example_works_as_printed(provider: IdentityProvider, tmp_path: Path) -> None:
    require_tool("etcdctl")
    require_tool("jq")
    page = (REPOSITORY / "docs" / "multi-tenancy.md").read_text()
    for name, text in re.findall(r"```toml\n# (\S+)\n(.*?)```", page, re.DOTALL):
        located = re.sub(r'"(policy\.toml|audit\.log)"', rf'"{tmp_path}/\1"', text)
        (tmp_path / name).write_text(located.replace("https://id.example", provider.url))
    *requests, audit = shown("multi-tenancy.md")
    with running(trimaran(tmp_path / "member", "--config-file", str(tmp_path / "trimaran.toml"))) as server:
        tokens = {name.upper(): id_token(provider, name) for name in ("alice", "bob")}
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        environment = child_environment() | ETCDCTL_ENV | tokens | {"PATH": path, "ETCDCTL_ENDPOINTS": server.url}

        def run(command: str) -> list[str]:
            done = subprocess.run(
                ["bash", "-c", command], env=environment, cwd=tmp_path, capture_output=True, text=True, check=False
            )
            return done.stdout.splitlines()

        until(lambda: run(requests[-1].command) == requests[-1].output)  # the provider's keys have been fetched
        for command, output in requests:
            assert run(command) == output
        assert "authentication failed" in run('etcdctl --user "bob:$ALICE" user list 2>&1')[-1]
    assert run(audit.command) == audit.output
    assert not [token for token in tokens.values() if token in (tmp_path / "audit.log").read_text()]
