"""The policy of a new cluster: the roles that its commands and its backup need, and those of a product."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import tomlkit

from trimaran.hooks.policy import Action, Principal, Verb
from trimaran.node import ConfigError
from trimaran_policy.policy import SNAPSHOT, Policy
from trimaran_policy.roles import parse

_GENERATED: Final = """\
# Who may do what (docs/access-control.md). A user is the common name in a client certificate.
# Keep this file the same on all members. They load changes without a restart.

[roles.root]
users = ["root"]
admin = true
allow = [{ prefix = "", access = "readwrite" }]

# The continuous backup takes snapshots.
[roles.backup]
users = ["task:backup"]
admin = true
"""
_EMBEDDED: Final = """
# A program that opens a member's file with `trimaran.open_store`.
[roles.embedded]
embedded = true
allow = [{ prefix = "", access = "readwrite" }]
"""


def first_policy(roles: Mapping[str, Any]) -> str:
    """The text of policy.toml, with these roles added. Raises ConfigError if they lock out root or the backup."""
    has_embedded = any(role.get("embedded") for role in roles.values())  # which may have less than everything
    policy = tomlkit.parse(_GENERATED if has_embedded else _GENERATED + _EMBEDDED)
    merged: Any = policy["roles"]
    for name, role in roles.items():
        while name in merged:
            name = f"product-{name}"
        merged[name] = tomlkit.table()
        merged[name].update(role)
    text = policy.as_string()
    decide = Policy(parse(text.encode())).authorize
    for user in ("root", "task:backup"):
        decision = decide(Principal(user, method="connection"), Action(Verb.ADMIN, SNAPSHOT))
        if decision is not None and not decision.allowed:
            raise ConfigError(
                f"the policy must not deny the user {user}, whom the cluster needs ({decision.reason}): "
                "give that role to some users or groups instead"
            )
    return text
