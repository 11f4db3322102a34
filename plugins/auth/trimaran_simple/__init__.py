"""trimaran_simple: random tokens stored in this member's memory, like etcd's `simple` tokens.

tokens.py   issues, checks, revokes and expires tokens
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.auth import AuthPlugin
from trimaran_simple.tokens import SimpleOptions, open_tokens

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_auth() -> AuthPlugin:
    return AuthPlugin(
        name="simple",
        summary="random tokens, kept in the memory of the member that issued them",
        open_tokens=open_tokens,
        options_type=SimpleOptions,
    )
