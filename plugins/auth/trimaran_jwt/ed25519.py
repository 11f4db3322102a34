"""EdDSA with Ed25519: 32-byte keys as raw bytes, in hexadecimal or in PEM.

cryptography parses PEM; libsodium signs and verifies. cryptography (42 and 51) accepts a signature that anyone can make
if the public key has small order, which tests/plugins/auth/test_jwt.py forbids, and takes twice as long to verify (124 us
against 64 us for 100 bytes, best of 5 runs of 2,000).
Source: RFC 8410, 4 and 7; RFC 5958 (PKCS #8 version 2); RFC 8037, 2 (`OKP`).
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key
from nacl.exceptions import CryptoError
from nacl.signing import SigningKey, VerifyKey

from trimaran_jwt.compact import decode
from trimaran_jwt.signing import BadKeyError, Private, Public
from trimaran_support.text import NotTextError, text_of

_KEY_BYTES: Final = 32
_PKCS8_V2: Final = bytes.fromhex("3051020101300506032b657004220420")
_PKCS8_V2_PUBLIC: Final = bytes.fromhex("812100")
_HEX = re.compile(r"[0-9a-fA-F]{64}\s*\Z")


class Ed25519:
    def private(self, content: bytes) -> Private:
        seed = _raw(content) or _pem_seed(content)
        if seed is None:
            raise BadKeyError(
                "an Ed25519 private key: unencrypted PEM that starts with BEGIN PRIVATE KEY "
                "(`openssl genpkey -algorithm ed25519`), 32 raw bytes, or 64 hexadecimal digits"
            )
        key = SigningKey(seed)
        return Private(lambda signed: key.sign(signed).signature, _public(key.verify_key))

    def public(self, content: bytes) -> Public:
        raw = _raw(content) or _pem_public(content)
        if raw is None:
            raise BadKeyError(
                "an Ed25519 public key: PEM that starts with BEGIN PUBLIC KEY, 32 raw bytes, or 64 hexadecimal digits"
            )
        return _public(VerifyKey(raw))

    def from_jwk(self, jwk: Mapping[str, Any]) -> Public:
        x = jwk.get("x")
        raw = decode(x.encode()) if isinstance(x, str) else None
        if jwk.get("kty") != "OKP" or jwk.get("crv") != "Ed25519" or raw is None or len(raw) != _KEY_BYTES:
            raise BadKeyError("an Ed25519 key")
        return _public(VerifyKey(raw))


def _public(key: VerifyKey) -> Public:
    def verify(signed: bytes, signature: bytes) -> bool:
        try:
            key.verify(signed, signature)
        except CryptoError:
            # A wrong signature, or one that does not have 64 bytes.
            return False
        return True

    return Public(bytes(key), verify)


def _raw(content: bytes) -> bytes | None:
    with suppress(NotTextError):  # 32 raw bytes are not text
        if _HEX.match(text := text_of(content)):
            return bytes.fromhex(text.strip())
    return content if len(content) == _KEY_BYTES else None


def _last_block(content: bytes) -> bytes:
    """Of several PEM blocks the last one counts, as in every release. cryptography would take the first."""
    return content[max(content.rfind(b"-----BEGIN "), 0) :]


def _pem_public(content: bytes) -> bytes | None:
    with suppress(ValueError, UnsupportedAlgorithm):
        if isinstance(key := load_pem_public_key(_last_block(content)), Ed25519PublicKey):
            return key.public_bytes_raw()
    return None


def _pem_seed(content: bytes) -> bytes | None:
    content = _last_block(content)
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        # cryptography 42 cannot load PKCS #8 version 2, which has the public key after the seed.
        der = b64decode(content.partition(b"-----BEGIN PRIVATE KEY-----")[2].partition(b"-")[0])
        if der.startswith(_PKCS8_V2):
            seed = der[len(_PKCS8_V2) :][:_KEY_BYTES]
            return seed if der == _PKCS8_V2 + seed + _PKCS8_V2_PUBLIC + bytes(SigningKey(seed).verify_key) else None
        if isinstance(key := load_pem_private_key(content, password=None), Ed25519PrivateKey):
            return key.private_bytes_raw()
    return None
