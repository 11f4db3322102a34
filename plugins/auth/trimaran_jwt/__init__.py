"""trimaran_jwt: signed tokens that every member with the public key accepts, like etcd's `jwt` tokens.

options.py   the plugin's options, with the names of etcd's flag
compact.py   splits and joins the parts of a token; pure
claims.py    the contents of a token; pure
signing.py   the interface of all kinds of keys
ed25519.py   EdDSA, with libsodium
library.py   RS, PS, ES and HS, with PyJWT and cryptography, which are only imported when needed
keyring.py   the keys of this member, and which of them may check a token
verified.py  checks signatures, and caches tokens that have passed
tokens.py    issues and checks tokens
oidc/        the plugin `oidc`, for tokens of an identity provider
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.auth import AuthPlugin
from trimaran_jwt.options import JwtOptions
from trimaran_jwt.tokens import open_tokens

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_auth() -> AuthPlugin:
    return AuthPlugin(
        name="jwt",
        summary="signed tokens (EdDSA, or RS, PS, ES, HS), accepted by every member that has the public key",
        open_tokens=open_tokens,
        options_type=JwtOptions,
    )
