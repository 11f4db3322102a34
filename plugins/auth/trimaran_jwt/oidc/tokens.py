"""Verifies a provider's tokens. Uses only the keys already available; a background thread fetches them.

The kernel and the provider have separate users: a token names a user and its groups, and authorizers decide the rest.
Tokens therefore outlive permission changes, and this plugin cannot revoke them; they are short-lived.
A token whose key may be new is pending until a fetch that began after its first use has succeeded. Then it is valid or not.
Plugins are not notified when the member stops. The thread ends when the tokens object is garbage collected.
"""

from __future__ import annotations

import weakref
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from trimaran.hooks.auth import AuthError, AuthOptions, Bearer, Tokens
from trimaran.hooks.log import Logger
from trimaran_jwt import compact
from trimaran_jwt.claims import Claims
from trimaran_jwt.keyring import Keyring
from trimaran_jwt.oidc import claims
from trimaran_jwt.oidc.claims import Refused
from trimaran_jwt.oidc.keys import ProviderKeys
from trimaran_jwt.oidc.options import OidcOptions
from trimaran_jwt.oidc.provider import Provider
from trimaran_jwt.verified import Verified

#: Allowed difference between the provider's clock and this member's.
LEEWAY_S: Final = 30.0
#: As much as the client port accepts in headers. Entra ID's tokens with 200 groups have about 11,000 characters.
TOKEN_CHARACTERS_MAX: Final = 32 * 1024
#: Each kind of problem is logged at most this often: clients retry, and anyone can send a token.
LOG_INTERVAL_S: Final = 60.0
#: Tokens with unknown keys that are remembered. A forgotten one is pending again.
UNKNOWN_TOKENS_MAX: Final = 4096

_NOT_A_JWT: Final = Refused(
    "format", "it is not a signed JWT: it may be an opaque access token, or an expired token from a password sign-in"
)


def open_tokens(options: AuthOptions) -> Tokens:
    if not isinstance(options.options, OidcOptions):
        raise AuthError("oidc has no provider: set issuer and audience")
    chosen = options.options
    keys = ProviderKeys(Provider(chosen).keys, options.unix_time, chosen.stale_after_s, options.log)
    return OidcTokens(chosen, keys, options.unix_time, options.log)


class OidcTokens:
    survives_revisions = True

    def __init__(self, options: OidcOptions, keys: ProviderKeys, unix_time: Callable[[], float], log: Logger) -> None:
        self._options = options
        #: For unverified claims, which must not fill the cache of groups.
        self._without_groups = replace(options, groups_claim="")
        self._source = keys
        self._keys: Keyring | None = None
        self._unix_time = unix_time
        self._log = log
        self._logged_at: dict[str, float] = {}
        self._suppressed: dict[str, int] = {}
        self._verified = Verified(
            self._verify, unix_time, LEEWAY_S, characters_max=TOKEN_CHARACTERS_MAX, untimely=self._log_untimely
        )
        #: The token that was accepted last, so that `groups_of_token` need not hash it again.
        self._last_token = ""
        self._last_groups: frozenset[str] = frozenset()
        #: `_keys` is from this fetch or a later one.
        self._fetch = 0
        #: The last fetch that had begun at a token's first use, by its hash. Not by key ID, which a forger could predict.
        self._unknown: OrderedDict[int, int] = OrderedDict()
        #: A token that one of these has signed has no new key, but a withdrawn one.
        self._former_keys: Keyring | None = None
        self._pending: str | None = None
        weakref.finalize(self, keys.close)

    def issue(self, user: str, auth_revision: int) -> str:  # noqa: ARG002 - part of the interface
        raise AuthError(f"this plugin's tokens are issued only by {self._options.issuer}")

    def resolve(self, token: str) -> Bearer | None:
        self._pending, self._fetch = None, self._source.succeeded
        keys = self._source.current()
        if keys is not self._keys:
            self._former_keys, self._keys = self._keys, keys
            self._verified.clear()  # a withdrawn key may have signed some of them
        found = self._verified.claims_of(token)
        if found is not None:
            self._last_token, self._last_groups = token, found.groups
            return found.bearer
        if len(token) > TOKEN_CHARACTERS_MAX:
            self._log_refusal(Refused("size", f"it has {len(token)} characters; the limit is {TOKEN_CHARACTERS_MAX}"))
        elif not token.isascii():
            self._log_refusal(_NOT_A_JWT)
        return None

    def is_pending(self, token: str) -> bool:
        return token == self._pending

    def groups_of_token(self, token: str) -> frozenset[str]:
        if token == self._last_token:
            return self._last_groups
        # Not `resolve`: a token that has expired since it was accepted must not lose groups that deny rules name.
        found = self._verified.cached(token)
        return frozenset() if found is None else found.groups

    def forget(self, user: str) -> None:
        """Does nothing: the provider issued the tokens, and a deleted user has no permissions."""

    def forget_all(self) -> None:
        """Does nothing, like `forget`."""

    def _verify(self, token: str) -> Claims | None:
        found = self._read(token)
        if isinstance(found, Claims):
            return found
        self._log_refusal(found)
        return None

    def _read(self, token: str) -> Claims | Refused:
        parts = compact.split_token(token, TOKEN_CHARACTERS_MAX)
        if parts is None:
            return _NOT_A_JWT
        refused = claims.check_header(parts.header, self._options.sign_method)
        if refused is not None:
            return refused
        if self._keys is None:
            self._pending = token if self._lacks_only_key(parts.payload) else None
            return Refused("keys", "the provider's keys have not been fetched yet, or are stale")
        kid = parts.header.get("kid")
        keys = self._keys.for_token(kid)
        if not any(verify(parts.signed, parts.signature) for verify in keys):
            # A known key ID proves nothing: some providers give a new key the ID of the old one.
            former = () if self._former_keys is None else self._former_keys.for_token(kid)
            if self._lacks_only_key(parts.payload) and not any(
                verify(parts.signed, parts.signature) for verify in former
            ):
                self._note_unknown(token)
            self._source.ask()
            if keys:
                return Refused("signature", "its signature is invalid")
            return Refused("kid", "its key ID is unknown: the key is new, or the token is from another provider")
        payload = compact.decode(parts.payload)
        return _NOT_A_JWT if payload is None else claims.read(payload, self._options, self._log_no_groups)

    def _lacks_only_key(self, payload: bytes) -> bool:
        """The claims are not verified, so they only choose the error: a retry cannot help an expired or foreign token."""
        found = claims.read(compact.decode(payload) or b"", self._without_groups)
        return isinstance(found, Claims) and found.valid_at(self._unix_time(), LEEWAY_S)

    def _note_unknown(self, token: str) -> None:
        if self._fetch <= self._unknown.setdefault(hash(token), self._source.started):
            self._pending = token
        if len(self._unknown) > UNKNOWN_TOKENS_MAX:
            self._unknown.popitem(last=False)

    def _log_untimely(self, found: Claims) -> None:
        now = self._unix_time()
        if now < found.not_before_s:
            self._log_refusal(
                Refused("nbf", f"it is not valid for another {found.not_before_s - now:.0f} s: check the clocks")
            )
        else:
            self._log_refusal(Refused("expired", f"it expired {now - found.expires_s:.0f} s ago"))

    def _log_refusal(self, refused: Refused) -> None:
        self._warn("oidc_token_refused", refused.about, refused.reason)

    def _log_no_groups(self, reason: str) -> None:
        self._warn("oidc_groups_unreadable", "groups", reason)

    def _warn(self, event: str, kind: str, reason: str) -> None:
        now = self._unix_time()
        if kind in self._logged_at and 0 <= now - self._logged_at[kind] < LOG_INTERVAL_S:
            self._suppressed[kind] = self._suppressed.get(kind, 0) + 1
            return
        self._logged_at[kind] = now
        self._log.warning(event, reason=reason, suppressed=self._suppressed.pop(kind, 0))
