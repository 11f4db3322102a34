"""trimaran_htpasswd: users log in with passwords from an htpasswd file, as used by Apache and nginx.

lines.py       parses the file; pure
passwords.py   reads the file and checks passwords
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.auth import AuthPlugin
from trimaran_htpasswd.passwords import HtpasswdOptions, open_user_passwords

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_auth() -> AuthPlugin:
    return AuthPlugin(
        name="htpasswd",
        summary="passwords from a file written by `htpasswd -B`, for users added without a password",
        open_user_passwords=open_user_passwords,
        options_type=HtpasswdOptions,
    )
