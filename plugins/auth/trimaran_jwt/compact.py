"""The compact form of a token: splits and joins its three parts, which are base64url with dots between.

Pure. Owns the format of a token; knows no algorithm, key or claim. Each token has exactly one valid encoding: padding,
characters outside the alphabet and non-zero unused bits are rejected.
PyJWT's parser is not used because it fails the strictness tests in tests/plugins/auth/test_jwt.py. Given altered copies of one
token, `PyJWS.decode_complete` accepts a padded signature (2.8 and 2.15) and 16 different last characters (2.8); 2.8
also raises RecursionError for a deeply nested header.
Invariant: any string yields parts or None; the parts are not verified yet.
Source: RFC 7515, 3.1, 4.1.11 (`crit`) and 5.2; RFC 4648, 3.5 (unused bits).
"""

from __future__ import annotations

import binascii
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

#: Limit for a whole token; etcd's have about 200 characters.
TOKEN_CHARACTERS_MAX: Final = 8192


class Parts(NamedTuple):
    """`signed` is the signed text.

    `payload` is its second half, still encoded: it must not be read before verification.
    """

    header: Mapping[str, Any]
    signed: bytes
    payload: bytes
    signature: bytes


def split_token(token: str, characters_max: int = TOKEN_CHARACTERS_MAX) -> Parts | None:
    if len(token) > characters_max or not token.isascii():
        return None
    parts = token.encode("ascii").split(b".")
    if len(parts) != 3:
        return None
    raw_header, signature = decode(parts[0]), decode(parts[2])
    if raw_header is None or not signature:
        return None
    header = read_object(raw_header)
    if header is None:
        return None
    return Parts(header, parts[0] + b"." + parts[1], parts[1], signature)


def signing_input(header: Mapping[str, Any], claims: Mapping[str, Any]) -> bytes:
    return encode(_text(header)) + b"." + encode(_text(claims))


def join_token(signed: bytes, signature: bytes) -> str:
    return (signed + b"." + encode(signature)).decode("ascii")


def encode(data: bytes) -> bytes:
    return urlsafe_b64encode(data).rstrip(b"=")


def decode(part: bytes) -> bytes | None:
    try:
        data = urlsafe_b64decode(part + b"=" * (-len(part) % 4))
    except binascii.Error:
        return None
    return data if encode(data) == part else None


def read_object(data: bytes) -> Mapping[str, Any] | None:
    """A JSON object without special numbers such as NaN; None for anything else."""
    try:
        value = json.loads(data.decode(), parse_constant=_refuse)
    except (ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def _text(value: Mapping[str, Any]) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def _refuse(constant: str) -> None:
    raise ValueError(f"{constant} is not valid JSON")
