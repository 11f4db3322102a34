"""Finds the groups in a token's claims. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from trimaran_jwt.claims import is_name


class GroupsError(Exception):
    """The user may be in groups, but the token does not list them in a usable form."""


def groups_in(claims: Mapping[str, Any], claim: str, prefix: str) -> frozenset[str]:
    """Empty if the claim is missing. Raises GroupsError."""
    if not claim:
        return frozenset()
    value = find_claim(claims, claim)
    if value is None:
        if _has_overage(claims, claim):
            raise GroupsError(
                "the provider left them out because there are too many (Entra ID's groups overage): have it emit only "
                "the groups assigned to the application, or use app roles with groups_claim=roles"
            )
        return frozenset()
    names: list[Any] = value if isinstance(value, list) else [value]
    if not all(name == "" or is_name(name) for name in names):
        raise GroupsError(f"the claim {claim} is not a string or a list of strings: check groups_claim")
    return _shared(frozenset(prefix + name for name in names if name))


def find_claim(value: object, path: str) -> object:
    """A name may itself contain dots, as Auth0's URLs and Keycloak's client IDs do. The longest name wins."""
    if not isinstance(value, dict):
        return None
    if path in value:
        return value[path]
    for name in sorted(value, key=len, reverse=True):
        if path.startswith(f"{name}."):
            return find_claim(value[name], path[len(name) + 1 :])
    return None


def _has_overage(claims: Mapping[str, Any], claim: str) -> bool:
    elsewhere = claims.get("_claim_names")
    return (isinstance(elsewhere, dict) and claim in elsewhere) or (claim == "groups" and bool(claims.get("hasgroups")))


@lru_cache(maxsize=1024)
def _shared(groups: frozenset[str]) -> frozenset[str]:
    """One object for equal sets, so that a user's many cached tokens do not each hold a copy."""
    return groups
