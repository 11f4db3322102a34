"""A real etcd server and the jwt plugin with the same key accept each other's tokens."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from tests.plugins.auth.asking import asked
from tests.plugins.auth.calls import call
from tests.plugins.auth.keys import key_files
from tests.servers import Server, etcd, running
from trimaran.api import messages as m
from trimaran.hooks.auth import Bearer, Tokens
from trimaran_jwt import trimaran_auth
from trimaran_testing.auth import Clock

pytestmark = pytest.mark.long

#: EdDSA is new in etcd 3.6, and Debian's etcd is older.
METHODS = ("RS256", "PS384", "ES256", "HS512")


@pytest.fixture(params=METHODS)
def with_one_key(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Server, Tokens]]:
    """An etcd server with auth enabled, and a plugin with the same keys."""
    method = request.param
    private, public = key_files(tmp_path, method)
    flag = f"jwt,priv-key={private},pub-key={public},sign-method={method},ttl=10m"
    plugin = trimaran_auth()
    assert plugin.open_tokens is not None
    clock = Clock()
    clock.unix_time_s = time.time()
    tokens = plugin.open_tokens(asked(plugin, clock, sign_method=method, priv_key=str(private)))
    with running(etcd(tmp_path / "etcd", "--auth-token", flag)) as server:
        call(server, "Auth/UserAdd", m.AuthUserAddRequest(name="root", password="secret"), m.AuthUserAddResponse)
        call(
            server,
            "Auth/UserGrantRole",
            m.AuthUserGrantRoleRequest(user="root", role="root"),
            m.AuthUserGrantRoleResponse,
        )
        call(server, "Auth/AuthEnable", m.AuthEnableRequest(), m.AuthEnableResponse)
        yield server, tokens


def test_etcd_and_the_plugin_accept_each_others_tokens(with_one_key: tuple[Server, Tokens]) -> None:
    server, tokens = with_one_key
    request = m.AuthenticateRequest(name="root", password="secret")
    response = call(server, "Auth/Authenticate", request, m.AuthenticateResponse)
    assert isinstance(response, m.AuthenticateResponse)
    bearer = tokens.resolve(response.token)
    assert bearer is not None
    assert bearer.user == "root"
    assert bearer.auth_revision > 0
    put = m.PutRequest(key=b"key", value=b"value")
    call(server, "KV/Put", put, m.PutResponse, tokens.issue(*bearer))
    with pytest.raises(grpc.RpcError, match="invalid auth token"):
        call(server, "KV/Put", put, m.PutResponse, tokens.issue(*bearer)[:-2])
    assert tokens.resolve(tokens.issue(*bearer)) == Bearer(*bearer)
