"""Issues and checks tokens. The contents of a token are only used after verifying its signature with a key of this
member.

Keys do not change while the member runs, so cached results stay correct. This plugin revokes no token, because members
verify them independently. Instead, the kernel refuses those that were logged out, or have an older auth revision. A
restore sets that revision back, so a token also has its user's stamp.
Source: etcd server/auth/jwt.go (behaviour).
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from trimaran.hooks.auth import AuthError, AuthOptions, Bearer, Tokens
from trimaran_jwt import claims, compact
from trimaran_jwt.claims import Claims
from trimaran_jwt.keyring import Keyring, read_keyring
from trimaran_jwt.options import JwtOptions
from trimaran_jwt.signing import Verify
from trimaran_jwt.verified import Verified, signed_payload

#: Older than any auth revision: the client gets the same error as after any other change, and logs in again.
_OUTDATED: Final = -1


def open_tokens(options: AuthOptions) -> Tokens:
    chosen = options.options if isinstance(options.options, JwtOptions) else JwtOptions()
    ttl_s = options.token_ttl_s if chosen.ttl_s is None else chosen.ttl_s
    if not ttl_s >= 1:
        raise AuthError(f"the token TTL is {ttl_s:g} s, but jwt counts whole seconds: raise ttl or --auth-token-ttl")
    return JwtTokens(chosen, read_keyring(chosen, options.log), options.unix_time, ttl_s)


class JwtTokens:
    survives_revisions = False

    def __init__(self, options: JwtOptions, keys: Keyring, unix_time: Callable[[], float], ttl_s: float) -> None:
        self._options = options
        self._keys = keys
        self._unix_time = unix_time
        self._ttl_s = ttl_s
        self._header = {"alg": options.sign_method, "typ": "JWT"} | ({"kid": keys.kid} if keys.kid else {})
        self._verified = Verified(self._verify, unix_time, options.leeway_s)
        self._stamp_of: Callable[[str], str] | None = None

    def use_stamps(self, stamp_of: Callable[[str], str]) -> None:
        self._stamp_of = stamp_of

    def issue(self, user: str, auth_revision: int) -> str:
        if self._keys.sign is None:
            raise AuthError(
                "this member has only public keys, so it can verify tokens but not issue them: set priv_key here, "
                "or let clients authenticate with a member that has it"
            )
        payload_claims = dict(claims.write(Bearer(user, auth_revision), self._unix_time(), self._ttl_s))
        # Without this, a login in the same second as a revoked one would get the same token.
        payload_claims["jti"] = secrets.token_urlsafe(12)
        if self._options.audience:
            payload_claims["aud"] = self._options.audience
        if self._stamp_of is not None:
            payload_claims[claims.STAMP] = self._stamp_of(user)
        signed = compact.signing_input(self._header, payload_claims)
        token = compact.join_token(signed, self._keys.sign(signed))
        if len(token) > compact.TOKEN_CHARACTERS_MAX:
            raise AuthError(f"a user name of {len(user)} characters makes the token larger than 8 KiB: shorten it")
        return token

    def resolve(self, token: str) -> Bearer | None:
        found = self._verified.claims_of(token)
        if found is None:
            return None
        user = found.bearer.user
        if found.stamp is not None and self._stamp_of is not None and found.stamp != self._stamp_of(user):
            return Bearer(user, _OUTDATED)
        return found.bearer

    def forget(self, user: str) -> None:
        self._verified.forget(user)

    def forget_all(self) -> None:
        self._verified.clear()

    def _verify(self, token: str) -> Claims | None:
        payload = signed_payload(token, self._options.sign_method, self._keys_for)
        return None if payload is None else claims.read(payload, self._options.audience)

    def _keys_for(self, header: Mapping[str, Any]) -> Iterable[Verify]:
        kid = header.get("kid")
        return self._keys.for_token(kid) if kid is None or isinstance(kid, str) else ()
