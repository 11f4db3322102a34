"""Fetches a provider's keys: the discovery document names the key set. Blocks, so it runs on a thread.

Invariants: nothing is fetched from a URL that could be spoofed on the network; response sizes are bounded.
Source: OpenID Connect Discovery 1.0, 4; RFC 7517 (key sets).
"""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Mapping
from http.client import HTTPException
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import HTTPRedirectHandler, HTTPSHandler, ProxyHandler, Request, build_opener

from trimaran.hooks.auth import AuthError
from trimaran_jwt.compact import read_object
from trimaran_jwt.keyring import Keyring, key_kind_for
from trimaran_jwt.oidc.options import OidcOptions, is_local, is_trusted_url
from trimaran_jwt.signing import BadKeyError, Public, Verify
from trimaran_support.text import NotTextError, text_of

DISCOVERY: Final = "/.well-known/openid-configuration"
#: Kubernetes serves its key set only as the second type (RFC 7517, 8.5). Any response is parsed as JSON.
_ACCEPT: Final = "application/json, application/jwk-set+json, */*;q=0.1"
#: Applies to each blocking operation of a request.
_WITHIN_S: Final = 10.0
_RESPONSE_BYTES_MAX: Final = 1 << 20
#: A token without a `kid` is checked with each key. Providers have two to five.
_KEYS_MAX: Final = 64


class ProviderError(Exception):
    """The provider's keys cannot be fetched. The message says why and, unless it is just unreachable, what to do."""


class _NoRedirects(HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        """A redirect could lead to a URL that is not trusted; the specification has none."""


class Provider:
    """Raises AuthError for a missing package, and for a `ca_file` that cannot be read."""

    def __init__(self, options: OidcOptions) -> None:
        self._options = options
        self._kind = key_kind_for(options.sign_method)
        try:
            self._tls = ssl.create_default_context(cafile=options.ca_file or None)
        except OSError as error:  # an SSLError too, for a file without certificates
            raise AuthError(f"ca_file {options.ca_file} cannot be used: {error.strerror or error}") from error
        # Python 3.13 rejects CAs without a key usage extension, such as those of `openssl req -x509`; curl and Go do not.
        self._tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self._tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # ca_file may hold an intermediate CA
        self._last: tuple[Mapping[str, Any], Keyring] | None = None

    def keys(self) -> Keyring:
        """The same object as before if the keys are the same. Raises ProviderError."""
        issuer = self._options.issuer
        found = self._get(issuer.rstrip("/") + DISCOVERY)
        if found.get("issuer") != issuer:
            raise ProviderError(
                f"the provider at {issuer} identifies as {str(found.get('issuer'))[:200]!r}: set issuer to that value"
            )
        url = found.get("jwks_uri")
        if not isinstance(url, str) or not is_trusted_url(url) or (is_local(url) and not is_local(issuer)):
            raise ProviderError(f"{issuer} publishes its keys at {url!r}: the URL must start with https://")
        key_set = self._get(url)
        if self._last is None or self._last[0] != key_set:
            self._last = key_set, self._read(key_set)
        return self._last[1]

    def _read(self, key_set: Mapping[str, Any]) -> Keyring:
        listed = key_set.get("keys")
        every: dict[bytes, Verify] = {}
        named: dict[str, Verify] = {}
        others = set()
        for jwk in listed[:_KEYS_MAX] if isinstance(listed, list) else ():
            if not isinstance(jwk, dict) or jwk.get("use", "sig") != "sig":
                continue
            key = self._key(jwk)
            if key is None:
                others.add(str(jwk.get("alg") or jwk.get("kty")))
                continue
            every[key.identity] = key.verify
            if isinstance(jwk.get("kid"), str):
                named[jwk["kid"]] = key.verify
        if not every:
            raise ProviderError(
                f"{self._options.issuer} has no key for {self._options.sign_method}, only for "
                f"{', '.join(sorted(others)) or 'none'}: set sign_method to the algorithm that it uses"
            )
        return Keyring("", None, tuple(every.values()), named)

    def _key(self, jwk: Mapping[str, Any]) -> Public | None:
        if jwk.get("alg", self._options.sign_method) != self._options.sign_method:
            return None
        try:
            return self._kind.from_jwk(jwk)
        except BadKeyError:  # a different key type: providers list the keys of all their algorithms
            return None

    def _get(self, url: str) -> Mapping[str, Any]:
        # Use the environment's proxies, as other programs do, except for localhost.
        proxies = [ProxyHandler({})] if is_local(url) else []
        opener = build_opener(_NoRedirects, HTTPSHandler(context=self._tls), *proxies)
        request = Request(url, headers={"Accept": _ACCEPT, "User-Agent": "trimaran"})  # noqa: S310 - checked
        if token := self._token_for(url):
            request.add_header("Authorization", f"Bearer {token}")
        try:
            with opener.open(request, timeout=_WITHIN_S) as response:
                body = response.read(_RESPONSE_BYTES_MAX + 1)
        except HTTPError as error:
            error.close()
            advice = self._advice(error.code, sent_token=bool(token))
            raise ProviderError(f"{url} returned {error.code} {error.reason}: {advice}") from error
        except (OSError, HTTPException, ValueError) as error:
            raise ProviderError(f"{url} is unreachable: {getattr(error, 'reason', None) or error}") from error
        found = read_object(body) if len(body) <= _RESPONSE_BYTES_MAX else None
        if found is None:
            raise ProviderError(f"{url} did not return a JSON object: check the issuer URL")
        return found

    def _token_for(self, url: str) -> str:
        """Kubernetes publishes its keys under the API server's IP address, for which only its own CA can vouch."""
        options, parts = self._options, urlsplit(url)
        is_vouched_for = bool(options.ca_file) and parts.scheme == "https"
        if not options.token_file or not (is_vouched_for or parts[:2] == urlsplit(options.issuer)[:2]):
            return ""
        try:
            token = text_of(Path(os.path.expanduser(options.token_file)).read_bytes()).strip()
        except NotTextError as error:
            raise ProviderError(f"token_file {options.token_file} {error}") from error
        except (OSError, ValueError) as error:
            raise ProviderError(f"token_file {options.token_file} cannot be read: {error}") from error
        if not re.fullmatch("[!-~]+", token):  # http.client would quote it in its error
            raise ProviderError(f"token_file {options.token_file} must contain one token and nothing else")
        return token

    def _advice(self, status: int, *, sent_token: bool) -> str:
        if status in (401, 403):
            if sent_token:
                return "the provider does not accept the credential in token_file"
            if self._options.token_file:
                return "the credential in token_file is sent to this host only over https, and if ca_file is set"
            return "allow anonymous access at the provider, or set token_file to a credential for it"
        if status == 429 or status >= 500:
            return "the provider is failing or overloaded, and will be asked again"
        return "redirects are not followed, so check the issuer URL" if status < 400 else "check the issuer URL"
