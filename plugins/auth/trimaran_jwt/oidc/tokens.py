"""Verifies a provider's tokens. Uses only the keys already available; a background thread fetches them.

The kernel and the provider have separate users: a token names a user, and a user with that name must exist here.
Tokens therefore outlive permission changes, and only the provider can revoke them; they are short-lived.
Plugins are not notified when the member stops. The thread ends when the tokens object is garbage collected.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from trimaran.hooks.auth import AuthError, AuthOptions, Bearer, Tokens
from trimaran.hooks.log import Logger
from trimaran_jwt.claims import Claims
from trimaran_jwt.keyring import Keyring
from trimaran_jwt.oidc import claims
from trimaran_jwt.oidc.keys import ProviderKeys
from trimaran_jwt.oidc.options import OidcOptions
from trimaran_jwt.oidc.provider import Provider
from trimaran_jwt.signing import Verify
from trimaran_jwt.verified import Verified, signed_payload

#: Allowed difference between the provider's clock and this member's.
LEEWAY_S: Final = 30.0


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
        self._source = keys
        self._keys: Keyring | None = None
        self._log = log
        self._logged: set[str] = set()
        self._verified = Verified(self._verify, unix_time, LEEWAY_S)
        weakref.finalize(self, keys.close)

    def issue(self, user: str, auth_revision: int) -> str:  # noqa: ARG002 - part of the interface
        raise AuthError(f"this plugin's tokens are issued only by {self._options.issuer}")

    def resolve(self, token: str) -> Bearer | None:
        keys = self._source.current()
        if keys is None:
            return None
        if keys is not self._keys:
            self._keys = keys
            self._verified.clear()  # a withdrawn key may have signed some of them
        return self._verified.resolve(token)

    def forget(self, user: str) -> None:
        """Does nothing: the provider issued the tokens, and a deleted user has no permissions."""

    def forget_all(self) -> None:
        """Does nothing, like `forget`."""

    def _verify(self, token: str) -> Claims | None:
        payload = signed_payload(token, self._options.sign_method, self._keys_for)
        if payload is None:
            return None
        found = claims.read(payload, self._options)
        if isinstance(found, Claims):
            return found
        # The provider signed it, so a setting is wrong or it is for another service. Log once: clients retry.
        if found.about not in self._logged:
            self._logged.add(found.about)
            self._log.warning("oidc_token_refused", reason=found.reason)
        return None

    def _keys_for(self, header: Mapping[str, Any]) -> Iterable[Verify]:
        kid = header.get("kid")
        if self._keys is None or not claims.is_type(header.get("typ")) or not (kid is None or isinstance(kid, str)):
            return ()
        found = self._keys.for_token(kid)
        if not found:
            self._source.ask()
        return found
