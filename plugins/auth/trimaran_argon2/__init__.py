"""trimaran_argon2: hashes passwords with Argon2id, and also checks the bcrypt hashes of users imported from etcd.

options.py     the plugin's options: the cost of a hash
hashes.py      recognises the type and cost of a stored hash; pure
passwords.py   computes and verifies hashes
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.auth import AuthPlugin
from trimaran_argon2.options import Argon2Options
from trimaran_argon2.passwords import open_passwords

_hookimpl = pluggy.HookimplMarker("trimaran")


@_hookimpl
def trimaran_auth() -> AuthPlugin:
    return AuthPlugin(
        name="argon2",
        summary="Argon2id password hashes (libsodium); also verifies the bcrypt hashes of users imported from etcd",
        open_passwords=open_passwords,
        options_type=Argon2Options,
    )
