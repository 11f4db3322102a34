"""The oidc plugin: which tokens of a provider it accepts, and when it fetches the provider's keys."""

from __future__ import annotations

import gc
import json
import re
import select
import ssl
import subprocess
import threading
from pathlib import Path
from typing import Any

import pytest
import trustme
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.plugins.auth.asking import asked
from tests.plugins.auth.issuer import NOW_S, Issuer, issuer, resolved
from tests.servers import require_tool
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
        ({}, {"more": {"typ": "Bearer"}}, "alice"),
        ({}, {"more": {"typ": "ID"}}, "alice"),
        ({}, {"token_use": "id", "event_id": "1"}, "alice"),
        ({}, {"tokenType": "access-token"}, "alice"),
        ({}, {"nbf": NOW_S + LEEWAY_S}, "alice"),
        ({"user_claim": "preferred_username"}, {"preferred_username": "Alice B"}, "Alice B"),
        ({"user_claim": "oid"}, {"oid": "0f1e"}, "0f1e"),
        ({"user_claim": "kubernetes.io.pod.name"}, {"more": {"kubernetes.io": {"pod": {"name": "web"}}}}, "web"),
        ({"user_claim": "email"}, {"email": "a@example.org", "xms_edov": True}, "a@example.org"),
        ({"user_claim": "email"}, {"email": "a@example.org", "xms_edov": "1"}, "a@example.org"),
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
        ({}, {"exp": NOW_S - LEEWAY_S}, "it expired 30 s ago"),
        ({}, {"nbf": NOW_S + LEEWAY_S + 1}, "not valid for another 31 s"),
        ({}, {"typ": "logout+jwt"}, "not an access token or an ID token: its type is 'logout"),
        ({}, {"events": {"http://schemas.openid.net/event/backchannel-logout": {}}}, "like a logout token"),
        ({}, {"more": {"typ": "Refresh"}}, "its claim typ is 'Refresh'"),
        ({}, {"more": {"typ": "Offline"}}, "its claim typ is 'Offline'"),
        ({}, {"more": {"typ": "reset-credentials"}}, "its claim typ is 'reset-credentials'"),
        ({}, {"token_use": "refresh"}, "its claim token_use is 'refresh'"),
        ({}, {"tokenType": "refresh-token"}, "its claim tokenType is 'refresh-token'"),
        ({}, {"iss": "accounts.google.com"}, "its issuer is 'accounts.google.com'"),
        ({}, {"kid": "other"}, "its key ID is unknown"),
        ({}, {"number": 1}, "its signature is invalid"),
        ({}, {"padding": "x" * 30_000}, r"it has \d+ characters; the limit is 32768"),
        ({"sign_method": "PS256"}, {}, "its algorithm is 'RS256', but sign_method is PS256"),
        ({"user_claim": "preferred_username"}, {}, "it has no preferred_username: have the client request .* profile"),
        ({"user_claim": "email"}, {"email": "a@example.org"}, "has not verified its email"),
        ({"user_claim": "email"}, {"email": "a@example.org", "xms_edov": False}, "has not verified its email"),
        ({"user_claim": "email"}, {"email": "a@example.org", "xms_edov": "0"}, "has not verified its email"),
        ({"user_claim": "email"}, {"email": "a@b", "email_verified": False, "xms_edov": True}, "has not verified"),
        ({"user_claim": "roles"}, {"roles": ["root"]}, "its claim roles is not a string"),
        ({"user_claim": "email"}, {"email": "a@example.org", "email_verified": False}, "has not verified its email"),
    ],
)
def test_an_invalid_token_is_rejected_and_the_suspect_setting_is_logged(
    options: dict[str, str], said: dict[str, Any], reason: str
) -> None:
    log = KeptLog()
    with issuer() as provider:
        tokens = opened(provider, log=log, **options)
        until_keys_came(tokens)
        for _ in range(3):
            assert tokens.resolve(provider.token(**said)) is None
    reported = [values["reason"] for event, values in log.lines if event == "oidc_token_refused"]
    assert len(reported) == 1
    assert re.search(reason, reported[0])
    assert not any(part in repr(log.lines) for part in provider.token(**said).split("."))


def test_each_kind_of_refusal_is_logged_once_a_minute() -> None:
    clock, log = Clock(), KeptLog()
    with issuer() as provider:
        tokens = opened(provider, clock, log)
        until_keys_came(tokens)
        for token in ("opaque", "\u00e9", "a.b.c", provider.token(aud="other")):
            assert tokens.resolve(token) is None
        clock.pass_s(60)
        assert tokens.resolve("opaque") is None
    logged = [(values["reason"][:15], values["suppressed"]) for event, values in log.lines if "refused" in event]
    assert logged == [("it is not a sig", 0), ("its audience is", 0), ("it is not a sig", 2)]


@pytest.mark.parametrize(
    ("iss", "accepted"),
    [("https://accounts.google.com", True), ("accounts.google.com", True), ("http://accounts.google.com", False)],
)
def test_googles_issuer_may_lack_its_scheme(iss: str, accepted: bool) -> None:
    payload = json.dumps({"iss": iss, "aud": "trimaran", "sub": "alice", "exp": NOW_S}).encode()
    assert isinstance(read(payload, OidcOptions("https://accounts.google.com", "trimaran")), Claims) is accepted


# --- groups


@pytest.mark.parametrize(
    ("options", "claims", "groups", "warning"),
    [
        ({}, {}, [], ""),
        ({}, {"groups": ["a", "b", ""]}, ["a", "b"], ""),
        ({}, {"groups": "a, b"}, ["a, b"], ""),
        ({"groups_prefix": "oidc:"}, {"groups": ["a"]}, ["oidc:a"], ""),
        ({"groups_claim": ""}, {"groups": ["a"], "": ["b"]}, [], ""),
        ({"groups_claim": "cognito:groups"}, {"cognito:groups": ["a"], "groups": ["b"]}, ["a"], ""),
        ({"groups_claim": "https://app.example/groups"}, {"https://app.example/groups": ["a"]}, ["a"], ""),
        ({"groups_claim": "realm_access.roles"}, {"realm_access": {"roles": ["a"]}}, ["a"], ""),
        ({"groups_claim": "access.my.app.roles"}, {"access": {"my": {}, "my.app": {"roles": ["a"]}}}, ["a"], ""),
        ({"groups_claim": "realm_access.roles"}, {"realm_access": "roles"}, [], ""),
        ({}, {"groups": ["a", {"name": "b"}]}, [], "not a string or a list of strings"),
        ({}, {"groups": ["\ud800"]}, [], "not a string or a list of strings"),
        ({}, {"_claim_names": {"groups": "src1"}}, [], "user 'alice' has no groups: .*overage"),
        ({}, {"hasgroups": True}, [], "overage"),
    ],
)
def test_groups_are_read_from_the_configured_claim(options, claims, groups, warning) -> None:
    log = KeptLog()
    with issuer() as provider:
        tokens, token = opened(provider, log=log, **options), provider.token(more=claims)
        assert resolved(tokens, token).user == "alice"
    assert sorted(tokens.groups_of_token(token)) == groups
    warnings = [values["reason"] for event, values in log.lines if event == "oidc_groups_unreadable"]
    assert [bool(re.search(warning, each)) for each in warnings] == ([True] if warning else [])


def test_each_token_has_its_own_groups_and_equal_sets_are_shared() -> None:
    many = [f"{number:036}" for number in range(200)]
    with issuer() as provider:
        tokens = opened(provider)
        first, renewed, other = provider.token(groups=many), provider.token(groups=many, jti="2"), provider.token()
        assert len(first) > 10_000
        for token in (first, renewed, other):
            resolved(tokens, token)
    assert tokens.groups_of_token(first) == set(many)
    assert tokens.groups_of_token(renewed) is tokens.groups_of_token(first)
    assert tokens.groups_of_token(other) == tokens.groups_of_token("forged") == set()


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


@pytest.mark.parametrize(("status", "advice"), [(401, "anonymous"), (403, "token_file"), (503, "asked again")])
def test_a_refusal_is_reported_with_its_status_and_advice(status, advice) -> None:
    with issuer() as provider:
        provider.status = status
        with pytest.raises(ProviderError, match=f"returned {status} .*{advice}"):
            keys_of(provider)


def test_the_token_file_is_read_for_each_fetch_and_not_sent_to_other_hosts(tmp_path: Path) -> None:
    file = tmp_path / "token"
    with issuer() as provider, issuer() as other:
        source = Provider(OidcOptions(provider.url, "trimaran", token_file=str(file)))
        file.write_text("first\n")
        source.keys()
        file.write_text("second")
        provider.changed = {"jwks_uri": f"{other.url}/keys"}
        source.keys()
        assert (provider.credentials, other.credentials) == (["Bearer first"] * 2 + ["Bearer second"], [None])
        file.write_text("two\nlines")
        with pytest.raises(ProviderError, match="must contain one token"):
            source.keys()


def test_a_ca_file_does_not_vouch_for_a_host_without_tls(tmp_path: Path) -> None:
    file, ca_file = tmp_path / "token", str(tmp_path / "ca.crt")
    file.write_text("secret")
    trustme.CA().cert_pem.write_to_path(ca_file)
    with issuer() as provider, issuer() as other:
        provider.changed = {"jwks_uri": f"{other.url}/keys"}
        Provider(OidcOptions(provider.url, "trimaran", token_file=str(file), ca_file=ca_file)).keys()
        assert (provider.credentials, other.credentials) == (["Bearer secret"], [None])


def test_a_key_set_that_has_only_its_own_media_type_is_fetched() -> None:
    with issuer() as provider:
        provider.keys_type = "application/jwk-set+json"
        assert keys_of(provider).named.keys() == {"one"}


def test_a_ca_without_key_usage_is_trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def strict_context(**settings):
        """The default since Python 3.13."""
        context = default_context(**settings)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    default_context = ssl.create_default_context
    monkeypatch.setattr(ssl, "create_default_context", strict_context)
    request = [require_tool("openssl"), "req", "-x509", "-newkey", "ed25519", "-nodes"]
    for arguments in (
        "-subj /CN=ca -keyout ca.key -out ca.pem",
        "-subj /CN=id -addext subjectAltName=DNS:localhost -CA ca.pem -CAkey ca.key -keyout key -out cert",
    ):
        subprocess.run([*request, *arguments.split()], cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "cert", tmp_path / "key")
    with issuer(tls) as provider:
        assert keys_of(provider, ca_file=str(tmp_path / "ca.pem")).named.keys() == {"one"}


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
        ({"user_claim": ""}, "user_claim is empty"),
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


@pytest.mark.parametrize(("stale_after_s", "interval_s"), [(3600, 300), (60, 20), (6, 2)])
def test_keys_are_refreshed_before_they_are_stale(stale_after_s, interval_s, monkeypatch) -> None:
    waits = []

    class NoWait(threading.Event):
        def wait(self, timeout=None):
            waits.append(timeout)
            return len(waits) > 2  # closed, after one full cycle

    monkeypatch.setattr("trimaran_jwt.oidc.keys.Event", NoWait)
    fetches = Fetches()
    ProviderKeys(fetches, lambda: 0.0, stale_after_s, KeptLog()).thread.join(30)
    assert (fetches.count, sum(waits[:2])) == (2, interval_s)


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
