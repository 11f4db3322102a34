"""The oidc plugin: which tokens of a provider it accepts, and when it fetches the provider's keys."""

from __future__ import annotations

import gc
import json
import re
import select
import ssl
import threading
from pathlib import Path
from typing import Any

import pytest
import trustme
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.auth.asking import asked
from tests.auth.issuer import NOW_S, Issuer, issuer, resolved
from trimaran.hooks.auth import AuthError, Bearer
from trimaran.hooks.loader import PluginError
from trimaran_jwt.claims import Claims
from trimaran_jwt.keyring import Keyring
from trimaran_jwt.oidc import trimaran_auth
from trimaran_jwt.oidc.claims import Refused, read
from trimaran_jwt.oidc.keys import ProviderKeys
from trimaran_jwt.oidc.options import OidcOptions, is_trusted_url
from trimaran_jwt.oidc.provider import Provider, ProviderError
from trimaran_jwt.oidc.tokens import LEEWAY_S, OidcTokens
from trimaran_testing.auth import Clock
from trimaran_testing.recording import KeptLog


def opened(provider: Issuer, clock: Clock | None = None, log: KeptLog | None = None, **options: Any) -> OidcTokens:
    plugin = trimaran_auth()
    assert plugin.open_tokens is not None
    made = plugin.open_tokens(asked(plugin, clock, log, issuer=provider.url, audience="trimaran", **options))
    assert isinstance(made, OidcTokens)
    return made


def until_keys_came(tokens: OidcTokens) -> None:
    """Otherwise a token would be refused because there are no keys yet."""
    while tokens._source.current() is None:
        assert tokens._source.thread.is_alive()
        select.select([], [], [], 0.005)


# --- claims


@pytest.mark.parametrize(
    ("options", "said", "user"),
    [
        ({}, {}, "alice"),
        ({}, {"aud": ["other", "trimaran"]}, "alice"),
        ({}, {"typ": "at+jwt"}, "alice"),
        ({}, {"typ": "application/at+jwt"}, "alice"),
        ({}, {"kid": None}, "alice"),
        ({}, {"nbf": NOW_S + LEEWAY_S}, "alice"),
        ({"user_claim": "preferred_username"}, {"preferred_username": "Alice B"}, "Alice B"),
        ({"user_claim": "email"}, {"email": "a@example.org", "email_verified": True}, "a@example.org"),
        ({"user_claim": "email"}, {"email": "a@example.org", "email_verified": "true"}, "a@example.org"),
    ],
)
def test_a_provider_token_identifies_its_user(options: dict[str, str], said: dict[str, Any], user: str) -> None:
    with issuer() as provider:
        assert resolved(opened(provider, **options), provider.token(**said)) == Bearer(user, 0)


@pytest.mark.parametrize(
    ("options", "said", "reason"),
    [
        ({}, {"aud": "other"}, "its audience is 'other', not 'trimaran'"),
        ({}, {"aud": None}, "its audience is None"),
        ({}, {"iss": "https://other.example"}, "its issuer is 'https://other.example'"),
        ({}, {"exp": None}, "it has no valid expiry time"),
        ({}, {"exp": NOW_S - LEEWAY_S}, None),
        ({}, {"nbf": NOW_S + LEEWAY_S + 1}, None),
        ({}, {"typ": "logout+jwt"}, None),
        ({}, {"kid": "other"}, None),
        ({}, {"number": 1}, None),
        ({"sign_method": "PS256"}, {}, None),
        ({"user_claim": "preferred_username"}, {}, "it has no preferred_username: have the client request .* profile"),
        ({"user_claim": "email"}, {"email": "a@example.org"}, "has not verified its email"),
        ({"user_claim": "email"}, {"email": "a@example.org", "email_verified": False}, "has not verified its email"),
    ],
)
def test_an_invalid_token_is_rejected_and_the_suspect_setting_is_logged(
    options: dict[str, str], said: dict[str, Any], reason: str | None
) -> None:
    log = KeptLog()
    with issuer() as provider:
        tokens = opened(provider, log=log, **options)
        until_keys_came(tokens)
        for _ in range(3):
            assert tokens.resolve(provider.token(**said)) is None
    reported = [values["reason"] for event, values in log.lines if event == "oidc_token_refused"]
    assert len(reported) == (reason is not None)
    if reason is not None:
        assert re.search(reason, reported[0])


#: Values that a claim may have by mistake.
VALUES = (
    st.sampled_from(["https://id.example", "trimaran", "\ud800", ""])
    | st.floats()
    | st.none()
    | st.integers()
    | st.lists(st.text())
)


@settings(suppress_health_check=[HealthCheck.too_slow])
@given(
    st.binary()
    | st.dictionaries(st.sampled_from(["iss", "aud", "exp", "nbf", "sub"]), VALUES).map(
        lambda said: json.dumps(said).encode()
    )
)
def test_any_payload_yields_claims_or_a_reason(payload: bytes) -> None:
    found = read(payload, OidcOptions("https://id.example", "trimaran"))
    assert isinstance(found, Claims | Refused)


# --- keys


@pytest.mark.parametrize("method", ["RS512", "PS256", "ES256", "ES512", "EdDSA"])
def test_keys_of_every_kind_are_read(method: str) -> None:
    with issuer() as provider:
        provider.method = method
        provider.keys = {"old": 1, "one": 0}
        assert resolved(opened(provider, sign_method=method), provider.token()).user == "alice"


def keys_of(provider: Issuer, **options: Any) -> Keyring:
    return Provider(OidcOptions(provider.url, "trimaran", **options)).keys()


def test_unchanged_keys_are_not_parsed_again() -> None:
    with issuer() as provider:
        source = Provider(OidcOptions(provider.url, "trimaran"))
        first = source.keys()
        assert source.keys() is first
        provider.keys = {"two": 1}
        assert source.keys().named.keys() == {"two"}


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"issuer": "https://other.example"}, "identifies as 'https://other.example': set issuer to that value"),
        ({"issuer": None}, "identifies as 'None'"),
        ({"jwks_uri": "http://id.example/keys"}, "publishes its keys at 'http://id.example/keys': .* https://"),
        ({"jwks_uri": None}, "publishes its keys at None"),
    ],
)
def test_an_invalid_discovery_document_is_refused(changed: dict[str, Any], message: str) -> None:
    with issuer() as provider:
        provider.changed = changed
        with pytest.raises(ProviderError, match=message):
            keys_of(provider)
        assert provider.asked == ["/.well-known/openid-configuration"]


def test_an_invalid_provider_response_is_reported() -> None:
    with issuer() as provider:
        for status in (404, 500, 302):
            provider.status = status
            with pytest.raises(ProviderError, match=f"/openid-configuration returned {status} "):
                keys_of(provider)
        assert "/elsewhere" not in provider.asked, "a redirect is not followed"
        provider.status = 200
        with pytest.raises(ProviderError, match="has no key for ES256, only for RSA: set sign_method"):
            keys_of(provider, sign_method="ES256")
    with pytest.raises(ProviderError, match=r"is unreachable: .*refused"):
        keys_of(provider)


def test_the_providers_certificate_is_verified(tmp_path: Path) -> None:
    authority = trustme.CA()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(tls)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with issuer(tls) as provider:
        assert keys_of(provider, ca_file=str(tmp_path / "ca.pem")).named.keys() == {"one"}
        with pytest.raises(ProviderError, match="CERTIFICATE_VERIFY_FAILED"):
            keys_of(provider)
    for broken in (tmp_path / "none", tmp_path):
        with pytest.raises(AuthError, match=r"ca_file .* cannot be used"):
            keys_of(provider, ca_file=str(broken))


@pytest.mark.parametrize(
    ("url", "trusted"),
    [
        ("https://id.example/realms/x", True),
        ("http://localhost:8080", True),
        ("http://127.0.0.1", True),
        ("http://[::1]:8080", True),
        ("http://id.example", False),
        ("http://localhost.example", False),
        ("http://localhost@id.example", False),
        ("https://user:secret@id.example", False),
        ("file:///etc/passwd", False),
        ("https://", False),
        ("https://id.example:port", False),
        ("https://[", False),
        ("", False),
    ],
)
def test_only_https_is_trusted_except_on_localhost(url: str, trusted: bool) -> None:
    assert is_trusted_url(url) is trusted


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"issuer": "http://id.example"}, "issuer must be the provider's URL"),
        ({"issuer": "https://id.example?x"}, "issuer must be"),
        ({"audience": ""}, "audience is missing"),
        ({"audience": 5}, "audience must be text"),
        ({"user_claim": "name"}, "user_claim is 'name'"),
        ({"sign_method": "HS256"}, "sign_method is 'HS256'"),
        ({"stale_after": "0s"}, "stale_after is '0s'"),
        ({"stale_after": "soon"}, "stale_after is 'soon'"),
    ],
)
def test_an_invalid_option_is_reported(options: dict[str, Any], named: str) -> None:
    with pytest.raises(PluginError, match=named):
        asked(trimaran_auth(), **{"issuer": "https://id.example", "audience": "trimaran", **options})


# --- when they are fetched


class Fetches:
    """Counts fetches; each gives a new key ring, or the error."""

    def __init__(self) -> None:
        self.count = 0
        self.done = threading.Semaphore(0)
        self.error: ProviderError | None = None

    def __call__(self) -> Keyring:
        self.count += 1
        self.done.release()
        if self.error is not None:
            raise self.error
        return Keyring("", None, (), {})


def ended(keys: ProviderKeys) -> None:
    keys.close()
    keys.thread.join(30)
    assert not keys.thread.is_alive()


def test_key_fetches_are_rate_limited() -> None:
    fetches = Fetches()
    keys = ProviderKeys(fetches, lambda: 0.0, 60, KeptLog(), pause_s=3600)
    assert fetches.done.acquire(timeout=30)
    for _ in range(100):
        keys.ask()
    ended(keys)
    assert fetches.count == 1


def test_a_request_after_the_minimum_interval_triggers_a_fetch() -> None:
    fetches = Fetches()
    keys = ProviderKeys(fetches, lambda: 0.0, 60, KeptLog(), pause_s=0)
    for _ in range(3):
        assert fetches.done.acquire(timeout=30)
        keys.ask()
    ended(keys)


def test_keys_outlast_a_provider_outage_until_they_are_stale() -> None:
    fetches, clock, log = Fetches(), Clock(), KeptLog()
    keys = ProviderKeys(fetches, lambda: clock.unix_time_s, 60, log, pause_s=0)
    while keys.current() is None:
        assert fetches.done.acquire(timeout=30)
    fetches.error = ProviderError("away")
    keys.ask()
    for _ in range(3):  # the last of them has begun after the error was seen
        assert fetches.done.acquire(timeout=30)
    clock.pass_s(60)
    assert keys.current() is not None
    clock.pass_s(1)
    assert keys.current() is None
    fetches.error = None
    while keys.current() is None:
        assert fetches.done.acquire(timeout=30)
    ended(keys)
    failures = [values["reason"] for event, values in log.lines if event == "oidc_keys_not_fetched"]
    assert failures == ["away"], "it is logged once"


def test_tokens_are_accepted_for_a_new_key_and_rejected_for_a_removed_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProviderKeys.__init__, "__kwdefaults__", {"pause_s": 0})
    with issuer() as provider:
        tokens = opened(provider)
        old = provider.token()
        assert resolved(tokens, old).user == "alice"
        provider.keys = {"two": 1}
        assert resolved(tokens, provider.token(kid="two", number=1, sub="bob")).user == "bob"
        assert tokens.resolve(old) is None


def test_the_thread_stops_when_the_tokens_object_is_collected() -> None:
    with issuer() as provider:
        tokens = opened(provider)
        thread = tokens._source.thread
        del tokens
        gc.collect()
        thread.join(30)
        assert not thread.is_alive()
