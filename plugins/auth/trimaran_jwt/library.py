"""RS, PS, ES and HS: signatures with PyJWT's algorithms and cryptography.

PyJWT is used because most Python programs check their tokens with it, it depends only on `cryptography`, and its
algorithms can be used separately. It gets only the signed bytes and the signature of a token. The same code checks
format and contents for all algorithms, including EdDSA. Keys are loaded here and their type is checked, so no key is
used with a wrong algorithm.
Source: RFC 7518, 3 and 6 (minimum key sizes, the curve of each ES, keys as JSON).
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, Final

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey, EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey, RSAPublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)
from cryptography.x509 import load_pem_x509_certificate

from trimaran_jwt.signing import BadKeyError, KeyKind, Private, Public

_RSA_BITS_MIN: Final = 2048
_CURVES: Final = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1"}
#: The members of a public key. With others, PyJWT would make a private one.
_JWK_PUBLIC: Final = frozenset(("kty", "n", "e", "crv", "x", "y"))
_HS_BYTES_MIN: Final = {"HS256": 32, "HS384": 48, "HS512": 64}


def kind_of(method: str) -> KeyKind:
    return Secret(method) if method in _HS_BYTES_MIN else KeyPairs(method)


class KeyPairs:
    """RSA keys and elliptic curve keys, as PEM."""

    def __init__(self, method: str) -> None:
        self._method = method
        self._algorithm = jwt.get_algorithm_by_name(method)

    def private(self, content: bytes) -> Private:
        try:
            key = load_pem_private_key(content, password=None)
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            raise BadKeyError(f"{self._wanted('private')}, in unencrypted PEM") from error
        if not isinstance(key, (RSAPrivateKey, EllipticCurvePrivateKey)):
            raise BadKeyError(self._wanted("private"))
        public = self._of(key.public_key())
        return Private(lambda signed: self._algorithm.sign(signed, key), public)

    def public(self, content: bytes) -> Public:
        try:
            key = _public_key_in(content)
        except (ValueError, TypeError, UnsupportedAlgorithm) as error:
            raise BadKeyError(f"{self._wanted('public')}, in PEM, or a certificate containing one") from error
        return self._of(key)

    def from_jwk(self, jwk: Mapping[str, Any]) -> Public:
        try:
            key = self._algorithm.from_jwk({name: jwk[name] for name in _JWK_PUBLIC & jwk.keys()})
        except (jwt.PyJWTError, ValueError, TypeError, KeyError, UnsupportedAlgorithm) as error:
            raise BadKeyError(self._wanted("public")) from error
        return self._of(key)

    def _of(self, key: Any) -> Public:
        if not self._fits(key):
            raise BadKeyError(self._wanted("public"))
        identity = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        return Public(identity, lambda signed, signature: self._algorithm.verify(signed, key, signature))

    def _fits(self, key: object) -> bool:
        curve = _CURVES.get(self._method)
        if curve is None:
            return isinstance(key, RSAPublicKey) and key.key_size >= _RSA_BITS_MIN
        return isinstance(key, EllipticCurvePublicKey) and key.curve.name == curve

    def _wanted(self, half: str) -> str:
        curve = _CURVES.get(self._method)
        kind = f"RSA {half} key of at least {_RSA_BITS_MIN} bits" if curve is None else f"{half} key on {curve}"
        return f"a{'n' if curve is None else ''} {kind}, for {self._method}"


class Secret:
    """A secret that signs and verifies: the whole file, including a newline at its end, as in etcd."""

    def __init__(self, method: str) -> None:
        self._method = method
        self._algorithm = jwt.get_algorithm_by_name(method)

    def private(self, content: bytes) -> Private:
        least = _HS_BYTES_MIN[self._method]
        if len(content) < least:
            raise BadKeyError(
                f"a secret of at least {least} bytes, for {self._method}: `openssl rand {least}` generates one"
            )
        not_secret = BadKeyError(f"a secret for {self._method}, not a public key or certificate")
        if b"-----BEGIN" in content.replace(b"\0", b""):  # PyJWT does not recognize PEM in UTF-16
            raise not_secret
        try:
            key = self._algorithm.prepare_key(content)
        except (jwt.InvalidKeyError, ValueError, TypeError) as error:
            raise not_secret from error
        return Private(
            lambda signed: self._algorithm.sign(signed, key),
            Public(sha256(content).digest(), lambda signed, signature: self._algorithm.verify(signed, key, signature)),
        )

    def public(self, content: bytes) -> Public:  # noqa: ARG002 - part of the interface
        raise BadKeyError(f"no public key: {self._method} uses a single secret, set by priv_key")

    def from_jwk(self, jwk: Mapping[str, Any]) -> Public:  # noqa: ARG002 - part of the interface
        raise BadKeyError(f"no public key: {self._method} uses a secret")


def _public_key_in(content: bytes) -> Any:
    if b"-----BEGIN CERTIFICATE-----" in content:
        return load_pem_x509_certificate(content).public_key()
    return load_pem_public_key(content)
