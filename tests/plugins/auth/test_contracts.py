"""Every built-in auth plugin keeps the contracts of the services that it provides."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from unittest import SkipTest

import pytest

import trimaran_argon2
import trimaran_certificate
import trimaran_jwt
import trimaran_jwt.oidc
import trimaran_simple
from tests.plugins.auth.issuer import NOW_S, issuer, resolved
from tests.plugins.auth.keys import key_files
from tests.plugins.auth.suites import AudienceSuite, HtpasswdSuite, SimpleSuite
from trimaran.hooks.auth import AUTH_API_VERSION, Caller, Tokens
from trimaran.hooks.loader import AUTH, Plugins, installed
from trimaran_testing.auth import (
    AuthProviderContract,
    CallersContract,
    PasswordsContract,
    Provider,
    TokensContract,
)

CHEAP = {"opslimit": 1, "memlimit": 8192}


class TestArgon2(PasswordsContract):
    def open(self, folder: Path) -> Provider:
        return Provider(trimaran_argon2.trimaran_auth(), CHEAP)


class TestHtpasswd(HtpasswdSuite):
    pass


class TestSimple(SimpleSuite):
    pass


class TestForAnAudience(AudienceSuite):
    pass


class TestEdDsa(TokensContract):
    method = "EdDSA"
    can_take_back = False

    def open(self, folder: Path) -> Provider:
        private, _ = key_files(folder, self.method)
        return Provider(trimaran_jwt.trimaran_auth(), {"sign_method": self.method, "priv_key": str(private)})


class TestRs256(TestEdDsa):
    method = "RS256"


class TestPs512(TestEdDsa):
    method = "PS512"


class TestEs256(TestEdDsa):
    method = "ES256"


class TestEs512(TestEdDsa):
    method = "ES512"


class TestHs384(TestEdDsa):
    method = "HS384"


class TestOidc(TokensContract):
    can_take_back = False

    @pytest.fixture(autouse=True)
    def _provider(self) -> Iterator[None]:
        with issuer() as self.provider:
            yield

    def open(self, folder: Path) -> Provider:
        options = {"issuer": self.provider.url, "audience": "trimaran"}
        refused = [{}, {"issuer": self.provider.url}, {**options, "ca_file": str(folder / "none")}]
        return Provider(trimaran_jwt.oidc.trimaran_auth(), options, refused=refused)

    def token_of(self, tokens: Tokens, user: str, auth_revision: int) -> str:
        token = self.provider.token(sub=user, jti=str(auth_revision))
        assert resolved(tokens, token).user == user
        return token

    def refused_tokens(self, folder: Path) -> dict[str, str]:
        sign = self.provider.token
        return {
            "made for another audience": sign(aud="other"),
            "of another issuer": sign(iss="https://other.example"),
            "expired": sign(exp=NOW_S - 60),
            "not valid yet": sign(nbf=NOW_S + 60),
            "signed with another key": sign(number=1),
        }


class TestCertificate(CallersContract):
    def open(self, folder: Path) -> Provider:
        names = ("alice", "root", "zoë", "a b.example.org")
        known = [(Caller("192.0.2.1:1", name, {}), name) for name in names]
        return Provider(trimaran_certificate.trimaran_auth(), known=known)


class TestCertificateBySuffix(CallersContract):
    def open(self, folder: Path) -> Provider:
        return Provider(
            trimaran_certificate.trimaran_auth(),
            {"strip_suffix": ".clients.example"},
            known=[(_named("alice.clients.example"), "alice")],
            unknown=[_named(name) for name in ("", "root", ".clients.example", "alice.clients.example.org")],
        )


class TestCertificateByTable(CallersContract):
    def open(self, folder: Path) -> Provider:
        return Provider(
            trimaran_certificate.trimaran_auth(),
            {"users": {"Alice Example": "alice"}},
            known=[(_named("Alice Example"), "alice")],
            unknown=[_named(name) for name in ("", "alice", "root", "alice example")],
        )


def _named(name: str) -> Caller:
    return Caller("", name, {})


class _OfTokens(AuthProviderContract):
    def open(self, folder: Path) -> Provider:
        return Provider(trimaran_simple.trimaran_auth())


def test_suites_for_missing_features_are_skipped_and_the_rest_run(tmp_path: Path) -> None:
    with pytest.raises(SkipTest, match="plugin simple has no open_passwords"):
        _OfTokens().test_two_hashes_of_a_password_differ(tmp_path)
    with pytest.raises(SkipTest, match="plugin simple has no open_callers"):
        _OfTokens().test_unknown_caller_is_not_identified(tmp_path)
    _OfTokens().test_forget_all_revokes_every_token(tmp_path)


class _Passwords(PasswordsContract):
    def open(self, folder: Path) -> Provider:
        return Provider(trimaran_simple.trimaran_auth())


def test_a_suite_for_a_feature_that_the_plugin_lacks_fails(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="plugin simple has no open_passwords"):
        _Passwords().test_two_hashes_of_a_password_differ(tmp_path)
    with pytest.raises(AssertionError, match="plugin simple has open_tokens: subclass TokensContract as well"):
        _Passwords().test_provider_has_declared_factories(tmp_path)


@pytest.mark.parametrize("name", [point.name for point in installed(AUTH)])
def test_each_module_declares_a_plugin_with_its_own_name(name: str) -> None:
    declared = Plugins().auth(name)
    assert declared.name == name
    assert declared.summary
    assert declared.api_version == AUTH_API_VERSION
