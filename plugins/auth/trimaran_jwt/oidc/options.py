"""The options of `--auth-token oidc,...`.

Source: OpenID Connect Discovery 1.0, 3 and 4.3 (the issuer's URL); OpenID Connect Core 1.0, 5.7 (which claims identify
a user).
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlsplit

from trimaran_jwt.options import METHODS, seconds

#: The standard claims that name a user. Any other can be configured too.
USER_CLAIMS: Final = ("sub", "preferred_username", "email")
#: Not HS...: its secret is the client's, and anyone who has it can forge tokens.
_METHODS: Final = tuple(method for method in METHODS if not method.startswith("HS"))
_LOCAL: Final = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class OidcOptions:
    """Which OpenID Connect tokens are accepted, and how they map to users and groups.

    Attributes:
        issuer: the provider's URL, exactly as in the `iss` claim. It must be https, except for localhost.
        audience: the value that `aud` must contain; for ID tokens, the client ID.
        user_claim: the claim with the user name: any string, such as `"oid"`, with dots for a nested one. `"email"`
            counts only if the provider has verified it.
        sign_method: the only accepted signature algorithm: `EdDSA`, or `RS`, `PS` or `ES` with `256`, `384` or `512`.
        stale_after: how long tokens are still accepted while the provider's keys cannot be fetched.
        ca_file: CA certificates to trust for the provider, instead of the system's.
        groups_claim: the claim with the user's groups, a string or a list. Use dots for a nested claim, as in
            `"realm_access.roles"`, and `""` for no groups.
        groups_prefix: prepended to each group, to distinguish them from the groups of certificates.
        token_file: a file with a bearer token, for a provider that refuses anonymous requests for its keys. It is read
            for each fetch, and sent to another host than the issuer's only if `ca_file` is set.
    """

    issuer: str = ""
    audience: str = ""
    user_claim: str = "sub"
    sign_method: str = "RS256"
    stale_after: str = "1h"
    ca_file: Annotated[str, Path] = ""
    groups_claim: str = "groups"
    groups_prefix: str = ""
    token_file: Annotated[str, Path] = ""

    def __post_init__(self) -> None:
        for option in ("issuer", "audience", "ca_file", "groups_claim", "groups_prefix", "user_claim", "token_file"):
            if not isinstance(getattr(self, option), str):
                raise TypeError(f"{option} is {getattr(self, option)!r}; expected a string")
        if not is_trusted_url(self.issuer) or "?" in self.issuer or "#" in self.issuer:
            # The value is not echoed, because the URL may contain a password.
            raise ValueError("issuer must be the provider's URL, with https:// unless it is localhost, and no ? or #")
        if not self.audience:
            raise ValueError("audience is missing: set it to the provider's `aud` claim, such as the client ID")
        if not self.user_claim:
            raise ValueError(f"user_claim is empty: name a claim, such as {', '.join(USER_CLAIMS)}")
        if self.sign_method not in _METHODS:
            raise ValueError(f"sign_method is {self.sign_method!r}; expected one of {', '.join(_METHODS)}")
        if not self.stale_after_s > 0:
            raise ValueError(f"stale_after is {self.stale_after!r}; expected a positive duration such as 1h")

    @property
    def stale_after_s(self) -> float:
        """Raises ValueError."""
        return seconds("stale_after", self.stale_after)


def is_trusted_url(url: str) -> bool:
    """Whether the URL is safe from spoofing on the network."""
    try:
        parts = urlsplit(url)
        named = bool(parts.hostname) and parts.username is None and (parts.port is None or parts.port > 0)
    except ValueError:
        return False
    return named and (parts.scheme == "https" or is_local(url))


def is_local(url: str) -> bool:
    parts = urlsplit(url)
    return parts.scheme == "http" and parts.hostname in _LOCAL
