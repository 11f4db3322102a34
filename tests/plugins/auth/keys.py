"""Keys for tokens, generated once per run, because RSA keys are slow to generate."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from threading import Lock
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

#: `cache` alone would let two threads make different keys.
_making = Lock()
_CURVES = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}


def key(method: str, number: int = 0) -> Any:
    """A private key for a method, different for each number; for HS methods, a secret."""
    with _making:
        return _key(method, number)


@cache
def _key(method: str, number: int) -> Any:
    if method.startswith("HS"):
        return bytes([number + 1]) * 64
    if method == "EdDSA":
        return ed25519.Ed25519PrivateKey.generate()
    return _rsa(number) if method[:2] in ("RS", "PS") else ec.generate_private_key(_CURVES[method])


@cache
def _rsa(number: int) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


def for_pyjwt(material: Any, method: str) -> Any:
    """Wrap a key for `jwt.encode` or `jwt.decode`. Newer releases deprecate raw keys, and the oldest accept nothing else."""
    return jwt.Key.load(material, method) if hasattr(jwt, "Key") else material


def private_pem(method: str, number: int = 0, form: PrivateFormat = PrivateFormat.PKCS8) -> bytes:
    found = key(method, number)
    return found if isinstance(found, bytes) else found.private_bytes(Encoding.PEM, form, NoEncryption())


def public_pem(method: str, number: int = 0, form: PublicFormat = PublicFormat.SubjectPublicKeyInfo) -> bytes:
    found = key(method, number)
    return b"" if isinstance(found, bytes) else found.public_key().public_bytes(Encoding.PEM, form)


def key_files(folder: Path, method: str, number: int = 0) -> tuple[Path, Path]:
    """The files of a private and a public key. Only the owner can read the private one."""
    private, public = folder / f"{method}-{number}.key", folder / f"{method}-{number}.pub"
    private.touch(mode=0o600)
    private.write_bytes(private_pem(method, number))
    public.write_bytes(public_pem(method, number))
    return private, public
