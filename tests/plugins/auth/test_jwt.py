"""JWT: valid and invalid tokens, accepted keys, and that etcd's tokens have the same form."""

from __future__ import annotations

import hashlib
import hmac
import json
import re
import sys
from base64 import encodebytes, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import jwt
import pytest
import trustme
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.plugins.auth.asking import asked
from tests.plugins.auth.keys import for_pyjwt, key, key_files, private_pem, public_pem
from trimaran.hooks.auth import AuthError, Bearer
from trimaran.hooks.loader import PluginError, make_options
from trimaran_jwt import trimaran_auth
from trimaran_jwt.ed25519 import Ed25519
from trimaran_jwt.options import METHODS
from trimaran_jwt.tokens import JwtTokens, open_tokens
from trimaran_testing.auth import Clock
from trimaran_testing.recording import KeptLog

PLUGIN = trimaran_auth()
NOW_S = int(Clock().unix_time_s)
CLAIMS = {"username": "alice", "revision": 7, "exp": NOW_S + 60}


def tokens(clock: Clock | None = None, log: KeptLog | None = None, **options: Any) -> JwtTokens:
    opened = open_tokens(asked(PLUGIN, clock, log, **options))
    assert isinstance(opened, JwtTokens)
    return opened


def member(folder: Path, method: str = "EdDSA", clock: Clock | None = None, **options: Any) -> JwtTokens:
    return tokens(clock, sign_method=method, priv_key=str(key_files(folder, method)[0]), **options)


def by_another(
    claims: Mapping[str, Any], method: str = "EdDSA", number: int = 0, header: dict[str, Any] | None = None
) -> str:
    """A token signed by another program (PyJWT) with key `number`."""
    return jwt.encode(dict(claims), for_pyjwt(key(method, number), method), method, headers=header)


def b64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def signed_by_hand(header: object, payload: bytes, sign: Callable[[bytes], bytes]) -> str:
    signed = f"{b64(json.dumps(header).encode())}.{b64(payload)}"
    return f"{signed}.{b64(sign(signed.encode()))}"


def said_in(token: str) -> tuple[dict[str, Any], dict[str, Any]]:
    header, claims = (json.loads(urlsafe_b64decode(part + "==")) for part in token.split(".")[:2])
    return header, claims


# --- the form of a token


def test_a_token_has_etcds_claims_and_its_issue_time(tmp_path: Path) -> None:
    header, claims = said_in(member(tmp_path, ttl="10m").issue("alice", 7))
    assert header == {"alg": "EdDSA", "typ": "JWT"}
    assert claims == {"username": "alice", "revision": 7, "iat": NOW_S, "exp": NOW_S + 600, "jti": claims["jti"]}


def test_two_logins_in_one_second_get_different_tokens(tmp_path: Path) -> None:
    tokens = member(tmp_path)
    assert tokens.issue("alice", 7) != tokens.issue("alice", 7)


@pytest.mark.parametrize("method", METHODS)
def test_another_program_reads_a_token_with_the_public_key(method: str, tmp_path: Path) -> None:
    token = member(tmp_path, method).issue("zoë", 7)
    public = for_pyjwt(key(method) if method.startswith("HS") else public_pem(method), method)
    claims = jwt.decode(token, public, [method], options={"verify_exp": False, "verify_iat": False})
    assert claims["username"] == "zoë"


@pytest.mark.parametrize("method", METHODS)
def test_a_token_signed_by_another_program_with_the_same_key_is_accepted(method: str, tmp_path: Path) -> None:
    assert member(tmp_path, method).resolve(by_another(CLAIMS, method)) == Bearer("alice", 7)


def test_a_signature_of_rfc_8037_verifies() -> None:
    """RFC 8037, A.4 and A.5."""
    signed, _, signature = (
        "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc.hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4"
        "ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg"
    ).rpartition(".")
    secret = urlsafe_b64decode("nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A=")
    private = Ed25519().private(secret)
    raw = urlsafe_b64decode(signature + "==")
    assert private.sign(signed.encode()) == raw
    assert private.public.verify(signed.encode(), raw)
    assert not private.public.verify(signed.encode() + b"x", raw)
    # The library joins signature and text in one buffer: a byte must not move from one to the other.
    assert not private.public.verify(raw[-1:] + signed.encode(), raw[:-1])
    assert not private.public.verify(signed.encode()[1:], raw + signed.encode()[:1])


def test_a_revision_may_be_a_float_as_in_gos_json(tmp_path: Path) -> None:
    assert member(tmp_path).resolve(by_another(CLAIMS | {"revision": 7.0})) == Bearer("alice", 7)


# --- when a token is valid


def test_a_token_expires_with_the_leeway_and_not_before(tmp_path: Path) -> None:
    clock = Clock()
    given = member(tmp_path, clock=clock, ttl="60s", leeway_s=5)
    token = given.issue("alice", 7)
    clock.pass_s(64.9)
    assert given.resolve(token) == Bearer("alice", 7)
    clock.pass_s(0.2)
    assert given.resolve(token) is None
    clock.pass_s(-1)
    assert given.resolve(token) == Bearer("alice", 7)


def test_a_token_is_rejected_before_its_nbf_time(tmp_path: Path) -> None:
    clock = Clock()
    given = member(tmp_path, clock=clock, leeway_s=5)
    token = by_another(CLAIMS | {"nbf": NOW_S + 30})
    assert given.resolve(token) is None
    clock.pass_s(24.9)
    assert given.resolve(token) is None
    clock.pass_s(0.2)
    assert given.resolve(token) == Bearer("alice", 7)


def test_the_ttl_defaults_to_the_command_line_flag(tmp_path: Path) -> None:
    private = str(key_files(tmp_path, "EdDSA")[0])
    for option, ttl_s in (({}, 42), ({"ttl": "1h30m"}, 5400), ({"ttl": 90}, 90), ({"ttl": "1500ms"}, 1)):
        opened = open_tokens(replace(asked(PLUGIN, priv_key=private, **option), token_ttl_s=42.0))
        assert said_in(opened.issue("alice", 7))[1]["exp"] == NOW_S + ttl_s


def test_a_ttl_below_a_second_is_refused(tmp_path: Path) -> None:
    with pytest.raises(AuthError, match="whole seconds"):
        member(tmp_path, ttl="10ms")


# --- invalid tokens


@pytest.mark.parametrize("method", ["RS256", "ES256", "EdDSA", "PS256"])
@pytest.mark.parametrize("secret", ["pem", "stripped", "der"])
def test_a_public_key_is_not_accepted_as_an_hmac_secret(method: str, secret: str, tmp_path: Path) -> None:
    """The RS256/HS256 attack: the public key, which everyone knows, is used as the secret of an HMAC."""
    public = key(method).public_key()
    pem = public_pem(method)
    known_to_all = {
        "pem": pem,
        "stripped": pem.strip(),
        "der": public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo),
    }[secret]
    for claimed in ("HS256", method):
        forged = signed_by_hand(
            {"alg": claimed, "typ": "JWT"},
            json.dumps(CLAIMS).encode(),
            lambda signed: hmac.digest(known_to_all, signed, hashlib.sha256),
        )
        assert member(tmp_path, method).resolve(forged) is None


@pytest.mark.parametrize("claimed", ["none", "None", "NONE", "", None, 0, ["EdDSA"], "eddsa", "Ed25519", "HS256"])
@pytest.mark.parametrize("signature", [b"", b"x", bytes(64)])
def test_an_unsigned_token_is_rejected(claimed: object, signature: bytes, tmp_path: Path) -> None:
    forged = signed_by_hand({"alg": claimed}, json.dumps(CLAIMS).encode(), lambda _: signature)
    assert member(tmp_path).resolve(forged) is None


def test_a_valid_signature_with_the_wrong_alg_header_is_rejected(tmp_path: Path) -> None:
    sign = Ed25519().private(private_pem("EdDSA")).sign
    payload = json.dumps(CLAIMS).encode()
    known = member(tmp_path)
    assert known.resolve(signed_by_hand({"alg": "EdDSA"}, payload, sign)) == Bearer("alice", 7)
    headers: list[object] = [{"alg": "none"}, {"alg": "RS256"}, {"alg": "eddsa"}, {}, [], "EdDSA", None]
    for header in headers:
        assert known.resolve(signed_by_hand(header, payload, sign)) is None


@pytest.mark.parametrize("other", ["RS384", "RS512", "PS256"])
def test_the_same_key_with_another_algorithm_is_rejected(other: str, tmp_path: Path) -> None:
    token = jwt.encode(CLAIMS, for_pyjwt(key("RS256"), other), other)
    assert member(tmp_path, other, ttl="1m").resolve(by_another(CLAIMS, other)) is not None
    assert member(tmp_path, "RS256").resolve(token) is None


@pytest.mark.parametrize("method", ["EdDSA", "RS256", "ES256", "HS256"])
def test_a_token_signed_with_another_key_is_rejected(method: str, tmp_path: Path) -> None:
    assert member(tmp_path, method).resolve(by_another(CLAIMS, method, 1)) is None


def test_keys_embedded_in_a_token_are_ignored(tmp_path: Path) -> None:
    attackers = key("EdDSA", 1).public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
    jwk = {"kty": "OKP", "crv": "Ed25519", "x": b64(attackers)}
    for header in ({"jwk": jwk}, {"jku": "https://attacker.example/keys"}, {"x5c": [b64(attackers)]}):
        assert member(tmp_path).resolve(by_another(CLAIMS, number=1, header=header)) is None


def test_a_crit_header_is_rejected(tmp_path: Path) -> None:
    """RFC 7515, 4.1.11."""
    sign = Ed25519().private(private_pem("EdDSA")).sign
    payload = json.dumps(CLAIMS).encode()
    headers: list[dict[str, Any]] = [{"alg": "EdDSA", "crit": ["b64"], "b64": False}, {"alg": "EdDSA", "crit": []}]
    for header in headers:
        assert member(tmp_path).resolve(signed_by_hand(header, payload, sign)) is None


@pytest.mark.parametrize(
    "changes",
    [
        {"username": None},
        {"username": ""},
        {"username": 5},
        {"username": ["alice"]},
        {"username": "\ud800"},
        {"revision": None},
        {"revision": "7"},
        {"revision": -1},
        {"revision": 7.5},
        {"revision": True},
        {"revision": 1 << 63},
        {"revision": 10**400},
        {"revision": float("nan")},
        {"exp": None},
        {"exp": "never"},
        {"exp": True},
        {"exp": float("inf")},
        {"exp": 10**400},
        {"exp": 1e300},
        {"exp": -1},
        {"exp": NOW_S - 60},
        {"nbf": "now"},
        {"nbf": None},
        {"nbf": float("inf")},
        {"aud": "another service"},
        {"aud": ["another service"]},
    ],
)
def test_invalid_claims_are_rejected(changes: dict[str, Any], tmp_path: Path) -> None:
    sign = Ed25519().private(private_pem("EdDSA")).sign
    payload = json.dumps(CLAIMS | changes).encode()
    assert member(tmp_path).resolve(signed_by_hand({"alg": "EdDSA"}, payload, sign)) is None


@pytest.mark.parametrize(
    "payload",
    [b"", b"null", b"[]", b'"alice"', b"{", b"\xff", b"[" * 5000, b'{"a":' * 1000, b"1" * 5000, b"\xef\xbb\xbf{}"],
)
def test_malformed_payloads_are_rejected(payload: bytes, tmp_path: Path) -> None:
    sign = Ed25519().private(private_pem("EdDSA")).sign
    assert member(tmp_path).resolve(signed_by_hand({"alg": "EdDSA"}, payload, sign)) is None
    forged = f"{b64(payload)}.{b64(payload)}.{b64(bytes(64))}"
    assert member(tmp_path).resolve(forged) is None


def test_a_token_that_never_expires_is_rejected(tmp_path: Path) -> None:
    assert member(tmp_path).resolve(by_another({"username": "alice", "revision": 7})) is None


def test_an_oversized_token_is_rejected(tmp_path: Path) -> None:
    assert member(tmp_path).resolve(by_another(CLAIMS | {"more": "x" * 5000})) == Bearer("alice", 7)
    assert member(tmp_path).resolve(by_another(CLAIMS | {"more": "x" * 6200})) is None


def test_a_token_has_only_one_valid_encoding(tmp_path: Path) -> None:
    """A signature's last character has unused bits, and base64 decoders may ignore padding and other characters."""
    token = member(tmp_path).issue("alice", 7)
    alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
    for last in set(alphabet) - {token[-1]}:
        assert member(tmp_path).resolve(token[:-1] + last) is None
    for other in (token + "=", token + "==", token.replace(".", "=.", 1), token[:-9] + "\n" + token[-9:], token + "+"):
        assert member(tmp_path).resolve(other) is None


def test_the_audience_must_match(tmp_path: Path) -> None:
    known = member(tmp_path, audience="trimaran")
    assert known.resolve(known.issue("alice", 7)) == Bearer("alice", 7)
    assert known.resolve(by_another(CLAIMS | {"aud": ["trimaran", "etcd"]})) == Bearer("alice", 7)
    for aud in ("etcd", ["etcd"], [], None, 5, {"trimaran": 1}):
        assert known.resolve(by_another({**CLAIMS, "aud": aud} if aud is not None else CLAIMS)) is None


@pytest.fixture(scope="module")
def known_here(tmp_path_factory: pytest.TempPathFactory) -> JwtTokens:
    return member(tmp_path_factory.mktemp("keys"))


@given(
    text=st.text(max_size=80)
    | st.lists(st.text("aAeEyY09_-=", max_size=30), max_size=5).map(".".join)
    | st.builds(
        lambda *parts: ".".join(map(b64, parts)), st.just(b'{"alg":"EdDSA"}'), st.binary(), st.binary(max_size=70)
    )
)
@settings(deadline=None)
def test_arbitrary_strings_are_rejected(known_here: JwtTokens, text: str) -> None:
    assert known_here.resolve(text) is None


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=5,
)


@given(
    header=st.dictionaries(st.sampled_from(["kid", "typ", "cty", "x5c", "crit"]), JSON, max_size=2),
    claims=st.dictionaries(st.sampled_from(["username", "revision", "exp", "nbf", "aud", "iat"]), JSON),
)
@settings(deadline=None)
def test_any_validly_signed_token_yields_a_bearer_or_none(
    known_here: JwtTokens, header: dict[str, Any], claims: dict[str, Any]
) -> None:
    sign = Ed25519().private(private_pem("EdDSA")).sign
    for reported in (claims, CLAIMS | claims):
        token = signed_by_hand({"alg": "EdDSA"} | header, json.dumps(reported).encode(), sign)
        bearer = known_here.resolve(token)
        assert bearer is None or (bearer.user == reported["username"] and bearer.auth_revision == reported["revision"])


# --- cached tokens


def test_a_signature_is_verified_once(tmp_path: Path) -> None:
    given = member(tmp_path)
    token = given.issue("alice", 7)
    verified: list[bytes] = []
    [verify] = given._keys.every

    def counted(signed: bytes, signature: bytes) -> bool:
        verified.append(signed)
        return verify(signed, signature)

    given._keys = replace(given._keys, every=(counted,))
    for _ in range(5):
        assert given.resolve(token) == Bearer("alice", 7)
    assert len(verified) == 1
    given.forget("alice")
    assert given.resolve(token) == Bearer("alice", 7)
    assert len(verified) == 2


def test_the_token_cache_is_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("trimaran_jwt.verified.CACHED_TOKENS_MAX", 10)
    given = member(tmp_path)
    several = [given.issue(f"user {number}", 7) for number in range(30)]
    for _ in range(2):
        assert [given.resolve(token) for token in several] == [Bearer(f"user {number}", 7) for number in range(30)]
    assert len(given._verified) == 10
    assert several[-1] not in repr(vars(given))


# --- keys


def test_a_member_with_only_a_public_key_verifies_tokens_but_issues_none(tmp_path: Path) -> None:
    for method in ("EdDSA", "RS256", "ES384"):
        known = tokens(sign_method=method, pub_key=str(key_files(tmp_path, method)[1]))
        assert known.resolve(member(tmp_path, method).issue("alice", 7)) == Bearer("alice", 7)
        with pytest.raises(AuthError, match=r"only public keys.*set priv_key"):
            known.issue("alice", 7)


def test_keys_are_rotated_by_kid(tmp_path: Path) -> None:
    old_private, old_public = map(str, key_files(tmp_path, "EdDSA", 0))
    new_private, new_public = map(str, key_files(tmp_path, "EdDSA", 1))
    before = tokens(priv_key=old_private, kid="old")
    reported = tokens(priv_key=old_private, kid="old", pub_keys={"new": new_public})
    changed = tokens(priv_key=new_private, kid="new", pub_keys={"old": old_public})
    after = tokens(priv_key=new_private, kid="new")
    by_old, by_new = reported.issue("alice", 7), changed.issue("alice", 7)
    assert [said_in(token)[0]["kid"] for token in (by_old, by_new)] == ["old", "new"]
    knows = {
        name: tuple(known.resolve(token) is not None for token in (by_old, by_new))
        for name, known in {"before": before, "told": reported, "changed": changed, "after": after}.items()
    }
    assert knows == {"before": (True, False), "told": (True, True), "changed": (True, True), "after": (False, True)}


def test_a_token_is_checked_with_the_key_it_names_and_no_other(tmp_path: Path) -> None:
    one, other = (str(key_files(tmp_path, "EdDSA", number)[1]) for number in (0, 1))
    known = tokens(pub_keys={"one": one, "other": other})
    assert known.resolve(by_another(CLAIMS, number=0, header={"kid": "one"})) is not None
    assert known.resolve(by_another(CLAIMS, number=1, header={"kid": "other"})) is not None
    for number, kid in ((0, "other"), (1, "one"), (0, "unknown"), (0, ""), (2, "one")):
        assert known.resolve(by_another(CLAIMS, number=number, header={"kid": kid})) is None


def test_a_token_without_a_kid_is_checked_with_every_key(tmp_path: Path) -> None:
    """etcd's tokens name no key."""
    paths = {str(number): str(key_files(tmp_path, "EdDSA", number)[1]) for number in (0, 1)}
    known = tokens(pub_keys=paths)
    assert [known.resolve(by_another(CLAIMS, number=number)) is not None for number in (0, 1, 2)] == [True, True, False]


def test_the_kid_is_ignored_if_no_key_has_a_name(tmp_path: Path) -> None:
    assert member(tmp_path).resolve(by_another(CLAIMS, header={"kid": "whatever"})) == Bearer("alice", 7)


def test_a_kid_that_is_not_a_string_is_rejected(tmp_path: Path) -> None:
    sign = Ed25519().private(private_pem("EdDSA")).sign
    kids: list[Any] = [5, ["a"], {}, True]
    for kid in kids:
        forged = signed_by_hand({"alg": "EdDSA", "kid": kid}, json.dumps(CLAIMS).encode(), sign)
        assert member(tmp_path).resolve(forged) is None


def _pkcs8_version_2(seed: bytes, public: bytes) -> bytes:
    der = bytes.fromhex("3051020101300506032b657004220420") + seed + bytes.fromhex("812100") + public
    return b"-----BEGIN PRIVATE KEY-----\n%s\n-----END PRIVATE KEY-----\n" % encodebytes(der).strip()


def test_an_ed25519_key_is_accepted_in_several_formats(tmp_path: Path) -> None:
    raw = key("EdDSA").private_bytes_raw()
    public = key("EdDSA").public_key().public_bytes_raw()
    version_2 = _pkcs8_version_2(raw, public)
    for number, secret in enumerate(
        (private_pem("EdDSA"), raw, raw.hex().encode(), raw.hex().encode() + b"\n", version_2)
    ):
        path = tmp_path / f"{number}.key"
        path.touch(0o600)
        path.write_bytes(secret)
        token = tokens(priv_key=str(path)).issue("alice", 7)
        for written in (public_pem("EdDSA"), public, public.hex().upper().encode()):
            (tmp_path / "public").write_bytes(written)
            assert tokens(pub_key=str(tmp_path / "public")).resolve(token) == Bearer("alice", 7)


def test_keys_in_the_older_pem_forms_and_in_certificates_are_read(tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.touch(0o600)
    for method in ("RS256", "ES256"):
        path.write_bytes(private_pem(method, form=PrivateFormat.TraditionalOpenSSL))
        assert tokens(sign_method=method, priv_key=str(path)).resolve(by_another(CLAIMS, method)) is not None
    path.write_bytes(public_pem("RS256", form=PublicFormat.PKCS1))
    assert tokens(sign_method="RS256", pub_key=str(path)).resolve(by_another(CLAIMS, "RS256")) is not None
    issued = trustme.CA(key_type=trustme.KeyType.RSA).issue_cert("a.example", key_type=trustme.KeyType.RSA)
    path.write_bytes(issued.cert_chain_pems[0].bytes())
    (tmp_path / "private").touch(0o600)
    (tmp_path / "private").write_bytes(issued.private_key_pem.bytes())
    signs = tokens(sign_method="RS256", priv_key=str(tmp_path / "private"), pub_key=str(path))
    assert signs.resolve(signs.issue("alice", 7)) == Bearer("alice", 7)


def _encrypted(method: str = "RS256") -> bytes:
    made: bytes = key(method).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret"))
    return made


def _small_rsa() -> bytes:
    return rsa.generate_private_key(65537, 1024).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _wrong_curve() -> bytes:
    return ec.generate_private_key(ec.SECP256K1()).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


@pytest.mark.parametrize(
    ("method", "content", "wanted"),
    [
        ("EdDSA", lambda: b"", "an Ed25519 private key"),
        ("EdDSA", lambda: b"x" * 33, "an Ed25519 private key"),
        ("EdDSA", lambda: public_pem("EdDSA"), "an Ed25519 private key"),
        ("EdDSA", lambda: private_pem("RS256"), "an Ed25519 private key"),
        ("EdDSA", lambda: private_pem("EdDSA").replace(b"M", b"N", 1), "an Ed25519 private key"),
        ("EdDSA", lambda: b"-----BEGIN PRIVATE KEY-----\n!\n-----END PRIVATE KEY-----", "an Ed25519 private key"),
        ("EdDSA", lambda: _encrypted("EdDSA"), "unencrypted PEM"),
        ("EdDSA", lambda: _pkcs8_version_2(bytes(32), bytes(32)), "an Ed25519 private key"),
        ("EdDSA", lambda: _pkcs8_version_2(b"short", b""), "an Ed25519 private key"),
        ("RS256", lambda: b"", "an RSA private key"),
        ("RS256", lambda: private_pem("EdDSA"), "an RSA private key"),
        ("RS256", lambda: private_pem("ES256"), "an RSA .* key"),
        ("RS256", lambda: public_pem("RS256"), "an RSA private key"),
        ("RS256", _encrypted, "in unencrypted PEM"),
        ("PS256", _small_rsa, "at least 2048 bits"),
        ("ES256", lambda: private_pem("ES384"), "key on secp256r1"),
        ("ES384", _wrong_curve, "key on secp384r1"),
        ("ES256", lambda: private_pem("RS256"), "key on secp256r1"),
        ("HS256", lambda: b"x" * 31, "at least 32 bytes"),
        ("HS512", lambda: b"x" * 63, "at least 64 bytes"),
        ("HS256", lambda: public_pem("RS256"), "not a public key or certificate"),
        ("HS256", lambda: public_pem("RS256").decode().encode("utf-16"), "not a public key or certificate"),
    ],
)
def test_an_invalid_key_is_refused_with_the_expected_format(
    method: str, content: Callable[[], bytes], wanted: str, tmp_path: Path
) -> None:
    path = tmp_path / "key"
    path.touch(0o600)
    path.write_bytes(content())
    with pytest.raises(AuthError, match=f"priv_key {path} is invalid: expected .*{wanted}") as refused:
        tokens(sign_method=method, priv_key=str(path))
    secrets = [line for line in content().decode("latin-1").split() if len(line) > 30 and "---" not in line]
    assert not [line for line in secrets if line in str(refused.value)]


def test_a_key_file_that_is_not_utf8_is_reported_as_such(tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.touch(0o600)
    path.write_bytes(private_pem("RS256").decode().encode("utf-16"))
    with pytest.raises(AuthError, match=f"priv_key {path} is invalid: .* is not UTF-8: save the file as UTF-8"):
        tokens(sign_method="RS256", priv_key=str(path))


def test_a_public_key_of_another_kind_is_refused(tmp_path: Path) -> None:
    for method, other in (("EdDSA", "RS256"), ("RS256", "EdDSA"), ("RS256", "ES256"), ("ES256", "ES512")):
        with pytest.raises(AuthError, match=r"pub_keys 'x' .* is invalid: expected"):
            tokens(sign_method=method, pub_keys={"x": str(key_files(tmp_path, other)[1])})
    with pytest.raises(AuthError, match="HS256 uses a single secret"):
        tokens(sign_method="HS256", pub_key=str(key_files(tmp_path, "HS256")[0]))


@pytest.mark.parametrize("point", [bytes(32), b"\1" + bytes(31), b"\xec" + b"\xff" * 30 + b"\x7f"])
def test_a_public_key_of_small_order_verifies_nothing(point: bytes) -> None:
    """With such a key, one signature would be valid for every token, and anyone could make it."""
    public = Ed25519().public(point)
    for r in (bytes(32), b"\1" + bytes(31), point):
        assert not public.verify(b"any", r + bytes(32))


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({}, "jwt has no key"),
        ({"kid": "a"}, "no key to name"),
        ({"priv_key": "missing.key"}, "priv_key missing.key cannot be read: No such file"),
        ({"pub_key": "missing\0.key"}, "cannot be read"),
        ({"pub_keys": {"a": "/"}}, "pub_keys 'a' / cannot be read: Is a directory"),
    ],
)
def test_options_without_a_key_are_refused(options: dict[str, Any], named: str) -> None:
    with pytest.raises(AuthError, match=named):
        tokens(**options)


def test_a_mismatched_key_pair_is_refused(tmp_path: Path) -> None:
    private, _ = key_files(tmp_path, "EdDSA", 0)
    _, other = key_files(tmp_path, "EdDSA", 1)
    with pytest.raises(AuthError, match="does not match priv_key"):
        tokens(priv_key=str(private), pub_key=str(other))
    with pytest.raises(AuthError, match="the key named 'a' in pub_keys differs"):
        tokens(priv_key=str(private), kid="a", pub_keys={"a": str(other)})


def test_an_oversized_key_file_is_not_read_in_full(tmp_path: Path) -> None:
    with pytest.raises(AuthError, match="larger than 65536 bytes"):
        tokens(priv_key="/dev/zero")


def test_a_key_readable_by_others_logs_a_warning(tmp_path: Path) -> None:
    private, _ = key_files(tmp_path, "EdDSA")
    log = KeptLog()
    tokens(log=log, priv_key=str(private))
    assert log.lines == []
    private.chmod(0o644)
    tokens(log=log, priv_key=str(private))
    [(event, values)] = log.lines
    assert (event, values["mode"]) == ("auth_key_open_to_others", "0644")


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"sign_method": "none"}, "sign_method is 'none'"),
        ({"sign_method": "ES256K"}, "sign_method is 'ES256K'"),
        ({"priv_key": 5}, "priv_key must be text"),
        ({"pub_keys": ["a"]}, "must be a table"),
        ({"pub_keys": {"": "a"}}, "must be a table"),
        ({"pub_keys": {str(number): "a" for number in range(17)}}, "pub_keys has 17 keys"),
        ({"ttl": "soon"}, "ttl is 'soon'"),
        ({"ttl": "5"}, "ttl is '5'"),
        ({"ttl": "-5m"}, "ttl is '-5m'"),
        ({"ttl": 0}, "ttl is 0"),
        ({"ttl": True}, "ttl must be text or a number"),
        ({"ttl": float("nan")}, "ttl is nan"),
        ({"leeway_s": 301}, "leeway_s is 301"),
        ({"leeway_s": -1}, "leeway_s is -1"),
        ({"issuer": "a"}, "has no option issuer"),
    ],
)
def test_an_invalid_option_is_reported(options: dict[str, Any], named: str) -> None:
    with pytest.raises(PluginError, match=re.escape(named)):
        make_options(PLUGIN, options)


def test_a_user_name_too_long_for_a_token_is_reported(tmp_path: Path) -> None:
    with pytest.raises(AuthError, match="name of 7000 characters"):
        member(tmp_path).issue("x" * 7000, 7)


def test_without_pyjwt_eddsa_works_and_others_name_the_extra(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "jwt", None)
    monkeypatch.delitem(sys.modules, "trimaran_jwt.library", raising=False)
    given = member(tmp_path)
    assert given.resolve(given.issue("alice", 7)) == Bearer("alice", 7)
    with pytest.raises(AuthError, match="install the extra jwt"):
        member(tmp_path, "RS256")


def test_last_block_of_an_ed25519_pem_file_counts() -> None:
    first, last = Ed25519PrivateKey.generate(), Ed25519PrivateKey.generate()
    private = [key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()) for key in (first, last)]
    public = [key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo) for key in (first, last)]
    assert Ed25519().private(b"".join(private)).sign(b"signed") == last.sign(b"signed")
    for content in (b"".join(public), private[1] + public[1]):
        assert Ed25519().public(content).verify(b"signed", last.sign(b"signed"))
