"""The keys of this member, read from their files at the start, and which of them may check a token.

Owns rotation: there may be several keys, each with a name that tokens can contain. All use the same algorithm.
Invariant: the contents of a key file never appear in an error or a log line.
Source: RFC 7515, 4.1.4 (`kid`); etcd server/auth/options.go (a pair must match).
"""

from __future__ import annotations

import os
import stat
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from trimaran.hooks.auth import AuthError
from trimaran.hooks.log import Logger
from trimaran_jwt.ed25519 import Ed25519
from trimaran_jwt.options import JwtOptions
from trimaran_jwt.signing import BadKeyError, KeyKind, Private, Public, Sign, Verify
from trimaran_support.key_files import exposure
from trimaran_support.text import encoding_note

#: An RSA key of 16384 bits takes 13 KiB as PEM.
_FILE_BYTES_MAX: Final = 64 * 1024


@dataclass(frozen=True, slots=True)
class Keyring:
    """`sign` is None if this member only checks tokens. `kid`, if not empty, is added to issued tokens."""

    kid: str
    sign: Sign | None
    every: tuple[Verify, ...]
    named: Mapping[str, Verify]

    def for_token(self, kid: str | None) -> tuple[Verify, ...]:
        """The keys to verify a token with this key name, or without one. If no key has a name, `kid` is ignored."""
        if kid is None or not self.named:
            return self.every
        found = self.named.get(kid)
        return () if found is None else (found,)


def read_keyring(options: JwtOptions, log: Logger) -> Keyring:
    """Raises AuthError."""
    kind = key_kind_for(options.sign_method)
    private = _private(kind, options, log)
    own = _own(kind, options, private)
    named = {name: _public(kind, f"pub_keys {name!r}", path) for name, path in options.pub_keys.items()}
    if options.kid and own is None:
        raise AuthError(
            f"kid is {options.kid!r}, but there is no key to name: set priv_key or pub_key, or use pub_keys"
        )
    if options.kid and own is not None:
        if named.get(options.kid, own).identity != own.identity:
            raise AuthError(
                f"the key named {options.kid!r} in pub_keys differs from priv_key or pub_key: give each its own kid"
            )
        named[options.kid] = own
    keys = {each.identity: each.verify for each in ([own] if own else []) + list(named.values())}
    if not keys:
        raise AuthError(
            "jwt has no key: set priv_key (to issue and verify tokens), or pub_key or pub_keys (to verify only)"
        )
    return Keyring(
        options.kid,
        private.sign if private else None,
        tuple(keys.values()),
        {name: each.verify for name, each in named.items()},
    )


def key_kind_for(method: str) -> KeyKind:
    """Raises AuthError if a package is missing."""
    if method == "EdDSA":
        return Ed25519()
    try:
        from trimaran_jwt.library import kind_of
    except ImportError as error:
        raise AuthError(
            f"sign_method {method} needs PyJWT ({error}): install the extra jwt (see docs/installing.md), "
            "or use EdDSA, which does not need it"
        ) from error
    return kind_of(method)


def _private(kind: KeyKind, options: JwtOptions, log: Logger) -> Private | None:
    if not options.priv_key:
        return None
    content, mode = _content("priv_key", options.priv_key)
    if advice := exposure(os.path.expanduser(options.priv_key)):
        log.warning("auth_key_open_to_others", path=options.priv_key, mode=f"{mode:04o}", advice=advice)
    try:
        return kind.private(content)
    except BadKeyError as error:
        raise AuthError(f"priv_key {options.priv_key} is invalid: expected {error}{encoding_note(content)}") from error


def _own(kind: KeyKind, options: JwtOptions, private: Private | None) -> Public | None:
    public = _public(kind, "pub_key", options.pub_key) if options.pub_key else None
    if private and public and private.public.identity != public.identity:
        raise AuthError(
            f"pub_key {options.pub_key} does not match priv_key {options.priv_key}: omit it, or move it to "
            "pub_keys if tokens signed with that key must be accepted"
        )
    return private.public if private else public


def _public(kind: KeyKind, option: str, path: str) -> Public:
    content, _ = _content(option, path)
    try:
        return kind.public(content)
    except BadKeyError as error:
        raise AuthError(f"{option} {path} is invalid: expected {error}{encoding_note(content)}") from error


def _content(option: str, path: str) -> tuple[bytes, int]:
    """The file's content and its mode."""
    try:
        with open(os.path.expanduser(path), "rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            content = file.read(_FILE_BYTES_MAX + 1)
    except (OSError, ValueError) as error:
        reason = (error.strerror if isinstance(error, OSError) else None) or error
        raise AuthError(f"{option} {path} cannot be read: {reason}") from error
    if len(content) > _FILE_BYTES_MAX:
        raise AuthError(
            f"{option} {path} is larger than {_FILE_BYTES_MAX} bytes, so it cannot be a key: check the path"
        )
    return content, mode
