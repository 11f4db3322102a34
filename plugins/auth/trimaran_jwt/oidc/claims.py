"""Validates the claims of a provider's token, and finds its user.

Pure. Reads the payload after its signature was verified.
Invariant: any payload gives claims, or one of a few reasons, which are for the log.
Source: OpenID Connect Core 1.0, 2, 3.1.3.7 and 5.1; RFC 9068 (access tokens); RFC 8725, 3.11 (other kinds of token
are recognised by `typ`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from trimaran.hooks.auth import Bearer
from trimaran_jwt.claims import Claims, is_for, is_name, valid
from trimaran_jwt.compact import read_object
from trimaran_jwt.oidc.options import OidcOptions

#: ID tokens, and access tokens. Not `logout+jwt`, which providers sign with the same keys for the same audience.
_TYPES: Final = ("jwt", "at+jwt")
_SHOWN_CHARACTERS: Final = 200


class Refused(NamedTuple):
    """`about` is the claim or option at fault."""

    about: str
    reason: str


def is_type(typ: object) -> bool:
    """Whether the `typ` of a header, which may be missing, is that of a token for requests."""
    return typ is None or (isinstance(typ, str) and typ.lower().removeprefix("application/") in _TYPES)


def read(payload: bytes, options: OidcOptions) -> Claims | Refused:
    claims = read_object(payload)
    if claims is None:
        return Refused("payload", "it is not a JSON object")
    if claims.get("iss") != options.issuer:
        return Refused(
            "iss", f"its issuer is {_short(claims.get('iss'))}: set issuer to that if it is the same provider"
        )
    if not is_for(claims.get("aud"), options.audience):
        return Refused(
            "aud",
            f"its audience is {_short(claims.get('aud'))}, not {options.audience!r}: have the provider add it for "
            "this client, or set audience",
        )
    user = claims.get(options.user_claim)
    if not is_name(user):
        return Refused(
            options.user_claim,
            f"it has no {options.user_claim}: have the client request the scope {_scope(options.user_claim)}, send the "
            "ID token, or set user_claim",
        )
    if options.user_claim == "email" and not _is_verified(claims):
        return Refused("email_verified", "the provider has not verified its email: anyone could have claimed it")
    return valid(Bearer(user, 0), claims) or Refused("exp", "it has no valid expiry time")


def _is_verified(claims: Mapping[str, Any]) -> bool:
    """Some providers send the string "true" instead of a boolean."""
    return claims.get("email_verified") in (True, "true")


def _scope(claim: str) -> str:
    return {"email": "email", "preferred_username": "profile"}.get(claim, "openid")


def _short(value: object) -> str:
    return repr(value)[:_SHOWN_CHARACTERS]
