"""Finds the parts of a valid policy that probably do not do what their author meant. Pure.

A mistake that keeps a deny rule from applying is an error. Any other one only grants less, and is a warning.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from trimaran_policy.roles import USER, Role, Rule, quoted
from trimaran_support.literals import mistake_in


def check_denials(roles: Sequence[Role], *, follows_stored_roles: bool) -> None:
    """Raise ValueError if a deny rule cannot apply."""
    for role in filter(_denies, roles):
        where = f"role {quoted(role.name)}"
        if follows_stored_roles:
            raise ValueError(
                f"{where} has a deny rule, which cannot override the stored roles: list policy first in --authorization"
            )
        for text, mistake in (*_name_mistakes(role), *_rule_mistakes(role, role.deny), *_directories(role)):
            raise ValueError(f"{where}: {mistake}. If it is meant as written, give the role literal = [{quoted(text)}]")


def warnings(roles: Sequence[Role]) -> Iterator[str]:
    for role in roles:
        where = f"role {quoted(role.name)}"
        if not (role.users or role.groups or role.classes):
            yield f"{where}: nobody has this role: set users, groups, authenticated, anonymous or embedded"
        for _, mistake in (*_name_mistakes(role), *_rule_mistakes(role, role.allow)):
            yield f"{where}: {mistake}"


def _denies(role: Role) -> bool:
    return bool(role.deny) or role.denies_admin


def _name_mistakes(role: Role) -> Iterator[tuple[str, str]]:
    """Each suspicious name, with its description. The next two functions do the same for keys."""
    for name in (*role.users, *role.groups):
        if name not in role.literal and (mistake := mistake_in(name)):
            yield name, f"{quoted(name)} {mistake}"


def _rule_mistakes(role: Role, rules: Sequence[Rule]) -> Iterator[tuple[str, str]]:
    for rule in rules:
        key = rule.start.decode()
        if key not in role.literal and (mistake := mistake_in(key.replace(USER, "user") if rule.is_personal else key)):
            yield key, f"{rule.text} {mistake}"


def _directories(role: Role) -> Iterator[tuple[str, str]]:
    for rule in role.deny:
        key = rule.start.decode()
        if key not in role.literal and rule.is_one_key and key.endswith("/"):
            yield key, f"{rule.text} does not cover the keys under it: write prefix instead of key"
