"""Validates the claims of a provider's token, and finds its user.

Pure. The caller verifies the signature.
Invariant: any payload gives claims, or one of a few reasons, which are for the log.
Source: OpenID Connect Core 1.0, 2, 3.1.3.7 and 5.1; RFC 9068 (access tokens); RFC 8725, 3.11 (other kinds of token
are recognised by `typ`); OpenID Connect Back-Channel Logout 1.0, 2.4 (`events`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from trimaran.hooks.auth import Bearer
from trimaran_jwt.claims import Claims, is_for, is_name, valid
from trimaran_jwt.compact import read_object
from trimaran_jwt.oidc.groups import GroupsError, find_claim, groups_in
from trimaran_jwt.oidc.options import OidcOptions

#: ID tokens, and access tokens. Not `logout+jwt`, which providers sign with the same keys for the same audience.
_TYPES: Final = ("jwt", "at+jwt")
#: Claims that state a token's purpose. Keycloak's `typ` is Bearer, DPoP or ID, or else Refresh, Offline, Logout and
#: others. Cognito's `token_use` is access or id.
_PURPOSE_CLAIMS: Final = ("typ", "token_use")
_PURPOSES: Final = ("bearer", "dpop", "id", "id_token", "access", "access_token", *_TYPES)
#: Claims with no common set of values, by which providers such as Casdoor mark their refresh tokens.
_REFRESH_CLAIMS: Final = ("token_type", "tokenType", "TokenType")
#: Google writes its issuer with or without the scheme.
_GOOGLE: Final = ("https://accounts.google.com", "accounts.google.com")
_SHOWN_CHARACTERS: Final = 200


class Refused(NamedTuple):
    """`about` is the claim or option at fault."""

    about: str
    reason: str


def is_type(typ: object) -> bool:
    """Whether the `typ` of a header, which may be missing, is that of a token for requests."""
    return typ is None or (isinstance(typ, str) and typ.lower().removeprefix("application/") in _TYPES)


def read(payload: bytes, options: OidcOptions, no_groups: Callable[[str], None] | None = None) -> Claims | Refused:
    """`no_groups` gets the reason if the token is valid, but its groups cannot be read."""
    claims = read_object(payload)
    if claims is None:
        return Refused("payload", "it is not a JSON object")
    if claims.get("iss") not in (_GOOGLE if options.issuer == _GOOGLE[0] else (options.issuer,)):
        return Refused(
            "iss", f"its issuer is {_short(claims.get('iss'))}: set issuer to that if it is the same provider"
        )
    purpose = _other_purpose(claims)
    if purpose:
        return Refused("purpose", f"it is not an access token or an ID token: {purpose}")
    if not is_for(claims.get("aud"), options.audience):
        return Refused(
            "aud",
            f"its audience is {_short(claims.get('aud'))}, not {options.audience!r}: have the provider add it for "
            "this client, or set audience",
        )
    user = find_claim(claims, options.user_claim)
    if user and not isinstance(user, str):
        return Refused(options.user_claim, f"its claim {options.user_claim} is not a string: check user_claim")
    if not is_name(user):
        return Refused(
            options.user_claim,
            f"it has no {options.user_claim}: have the client request the scope {_scope(options.user_claim)}, send the "
            "ID token, or set user_claim",
        )
    if options.user_claim == "email" and not _is_verified(claims):
        return Refused("email_verified", "the provider has not verified its email: anyone could have claimed it")
    found = valid(Bearer(user, 0), claims)
    if found is None:
        return Refused("exp", "it has no valid expiry time")
    try:
        return found._replace(groups=groups_in(claims, options.groups_claim, options.groups_prefix))
    except GroupsError as error:
        if no_groups is not None:
            no_groups(f"user {_short(user)} has no groups: {error}")
        return found


def _other_purpose(claims: Mapping[str, Any]) -> str:
    """What shows that the token is neither for access nor for sign-in; empty if nothing does."""
    if "events" in claims:
        return "it has the claim events, like a logout token"
    for name in _PURPOSE_CLAIMS:
        if name in claims and str(claims[name]).lower() not in _PURPOSES:
            return f"its claim {name} is {_short(claims[name])}"
    for name in _REFRESH_CLAIMS:
        if "refresh" in str(claims.get(name)).lower():
            return f"its claim {name} is {_short(claims[name])}"
    return ""


def check_header(header: Mapping[str, Any], method: str) -> Refused | None:
    """The header is not verified yet, so its values may be anything."""
    if header.get("alg") != method:
        return Refused("alg", f"its algorithm is {_short(header.get('alg'))}, but sign_method is {method}")
    if "crit" in header:
        return Refused("crit", "its header has critical extensions, which are not supported")
    if not is_type(header.get("typ")):
        return Refused("typ", f"it is not an access token or an ID token: its type is {_short(header['typ'])}")
    if not isinstance(header.get("kid"), str | None):
        return Refused("header", "its key ID is not a string")
    return None


def _is_verified(claims: Mapping[str, Any]) -> bool:
    """Some providers send "true" or "1" instead of a boolean. Entra ID has `xms_edov`, for a verified domain."""
    return claims.get("email_verified", claims.get("xms_edov")) in (True, "true", "1")


def _scope(claim: str) -> str:
    return {"email": "email", "preferred_username": "profile", "oid": "profile"}.get(claim, "openid")


def _short(value: object) -> str:
    return repr(value)[:_SHOWN_CHARACTERS]
