"""A token whose key the member may not have yet is neither accepted nor reported as invalid."""

import pytest
import trio
from google.protobuf.struct_pb2 import Struct, Value

from tests.plugins.auth.issuer import issuer
from tests.system.durability.nodes import QUIET, Waiting, settings
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_can_i import PATH as CAN_I
from trimaran_client.client import Client
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.remote.retrying import RetryVerdict, classify_error
from trimaran_jwt.oidc.keys import ProviderKeys
from trimaran_jwt.oidc.options import OidcOptions
from trimaran_jwt.oidc.provider import Provider
from trimaran_jwt.oidc.tokens import OidcTokens
from trimaran_server.lifecycle import open_node
from trimaran_testing.auth import Clock
from trimaran_testing.recording import KeptLog


@pytest.fixture
def provider(monkeypatch):
    """Keys are fetched only when the test says so."""
    monkeypatch.setattr(ProviderKeys, "_run", lambda _self: None)
    with issuer() as made:
        yield made


class Checker:
    def __init__(self, provider):
        self.clock, options = Clock(), OidcOptions(provider.url, "trimaran")
        self.keys = ProviderKeys(Provider(options).keys, lambda: self.clock.unix_time_s, 60, KeptLog())
        self.tokens = OidcTokens(options, self.keys, lambda: self.clock.unix_time_s, KeptLog())
        self.fetch = self.keys._fetch_once

    def __call__(self, token):
        return "valid" if self.tokens.resolve(token) else "pending" if self.tokens.is_pending(token) else "invalid"


def test_a_token_is_pending_while_the_keys_are_missing_or_stale(provider):
    check, token = Checker(provider), provider.token()
    for _ in range(2):
        assert (check(token), check("an-expired-simple-token")) == ("pending", "invalid")
        check.fetch()
        assert check(token) == "valid"
        check.clock.pass_s(61)


@pytest.mark.parametrize("kid", ["two", None])
@pytest.mark.parametrize(("published", "verdict"), [({"two": 1}, "valid"), ({"one": 0}, "invalid")])
def test_the_next_successful_fetch_decides_on_an_unknown_key(provider, kid, published, verdict):
    check, token = Checker(provider), provider.token(kid=kid, number=1)
    check.fetch()
    assert check(token) == "pending"
    provider.status = 503
    check.fetch()
    assert check(token) == "pending"
    provider.status, provider.keys = 200, published
    check.fetch()
    assert check(token) == verdict


@pytest.mark.parametrize("claims", [{"exp": 1}, {"exp": 10**400}, {"iss": "other"}, {"aud": [{}]}, {"sub": None}])
def test_a_token_that_no_key_could_make_valid_is_never_pending(provider, claims):
    check, token = Checker(provider), provider.token(kid="two", number=1, **claims)
    assert check(token) == "invalid"
    check.fetch()
    assert check(token) == "invalid"


def test_a_fetch_that_began_before_the_first_use_does_not_decide(provider):
    check, token = Checker(provider), provider.token(kid="two", number=1)
    check.fetch()
    old = check.keys.current()
    check.keys._fetch = lambda: check(token) and old
    check.fetch()
    assert check(token) == "pending"


def test_a_token_of_a_withdrawn_key_is_invalid_immediately(provider):
    check = Checker(provider)
    for provider.keys, verdict in (({"one": 0}, "valid"), ({"two": 1}, "invalid")):
        check.fetch()
        assert check(provider.token()) == verdict


@pytest.mark.parametrize(("number", "verdict"), [(1, "valid"), (0, "invalid")])
def test_the_next_fetch_decides_on_another_key_under_a_known_id(provider, number, verdict):
    check, token = Checker(provider), provider.token(number=1)
    check.fetch()
    assert check(token) == "pending"
    provider.keys = {"one": number}
    check.fetch()
    assert check(token) == verdict


def test_a_forged_key_id_does_not_affect_a_later_token(provider):
    check, forged = Checker(provider), provider.token(kid="two")
    for verdict in ("pending", "invalid"):
        check.fetch()
        assert check(forged) == verdict
    assert check(provider.token(kid="two", number=1)) == "pending"


def test_writes_logins_and_watches_end_with_an_error_that_is_retried(provider, tmp_path):
    token = provider.token(sub="root")
    requests = {
        "/etcdserverpb.KV/Put": pb.PutRequest(key=b"k"),
        "/etcdserverpb.Auth/Authenticate": pb.AuthenticateRequest(name="root", password=token),
        CAN_I: Struct(fields={"verb": Value(string_value="admin")}),
        "/etcdserverpb.Watch/Watch": pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")),
    }

    async def main():
        config = settings(tmp_path, auth_token=f"oidc,issuer={provider.url},audience=trimaran")
        async with open_node(config, log=QUIET) as node:
            client = Client(EmbeddedBackend.of(node))
            await client.auth.user_add("root", "secret")
            await client.auth.user_grant_role("root", "root")
            await client.auth.enable()
            for name, request in requests.items():
                call = Waiting(name)
                call.metadata, method = {"token": token}, node.methods[call.path]
                if method.client_streaming:
                    method.start(call).on_message(request.SerializeToString())
                else:
                    method.start(call, request.SerializeToString())
                await call.over.wait()
                assert call.status == (errors.StatusCode.UNAVAILABLE, errors.TokenPending.text)

    trio.run(main)
    assert classify_error(errors.TokenPending(), read_only=False, has_user=False) is RetryVerdict.AGAIN
