"""Parses and validates a policy file. Pure."""

from __future__ import annotations

import hashlib
import json
import tomllib
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from trimaran.api.keyrange import KeyRange, prefix_end
from trimaran_support.tables import table
from trimaran_support.text import NotTextError, invisible_note, text_of

#: The role keys that bind a whole class of callers.
CLASSES: Final = ("authenticated", "anonymous", "embedded")
_ROLE_KEYS: Final = ("users", "groups", *CLASSES, "admin", "allow", "deny", "literal")
_ACCESS: Final = ("read", "write", "readwrite")
#: In an allow rule, it stands for the caller's name.
USER: Final = "{user}"


class Rule(NamedTuple):
    """Covers the keys in [start, end); `end` is None if there is no upper bound. `text` describes the rule.

    If it `is_personal`, `start` has the placeholder USER, and only `for_user` gives its keys.
    """

    start: bytes
    end: bytes | None
    read: bool
    write: bool
    text: str
    is_personal: bool = False

    @property
    def is_one_key(self) -> bool:
        return self.end == self.start + b"\0"

    def for_user(self, name: str) -> Rule:
        key = self.start.replace(USER.encode(), name.encode())
        start, end = KeyRange(key, b"" if self.is_one_key else prefix_end(key)).bounds
        return self._replace(start=start, end=end, is_personal=False)


class Role(NamedTuple):
    """A policy's role. `allow` and `deny` are its rules on keys; `denies_admin` is `{ admin = true }` in `deny`."""

    name: str
    users: list[str]
    groups: list[str]
    classes: list[str]
    admin: bool
    allow: list[Rule]
    deny: list[Rule]
    denies_admin: bool
    #: The names, keys and prefixes that look like mistakes, but are meant as written.
    literal: list[str]


def parse(content: bytes) -> list[Role]:
    """The roles in the order of the file. Raises ValueError."""
    try:
        return _roles(tomllib.loads(text := text_of(content)))
    except NotTextError as error:
        raise ValueError(f"line {error.line} {error}") from error
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise ValueError(f"invalid TOML: {error}{invisible_note(text)}") from error
    except ValueError as error:
        raise ValueError(f"{error}{invisible_note(text)}") from error


def _roles(document: Mapping[str, Any]) -> list[Role]:
    if "roles" not in table(document, "the file", ("roles",)):
        raise ValueError("it defines no roles: add a table [roles.NAME], or write roles = {} to grant nothing")
    return [_role(name, values) for name, values in table(document["roles"], "roles").items()]


def digest(roles: Sequence[Role]) -> str:
    """A short hash that ignores comments, layout, and the order of roles, names and rules."""
    canonical = sorted(
        (
            role.name,
            [sorted(set(names)) for names in (role.users, role.groups, role.classes)],
            [role.admin, role.denies_admin],
            sorted({rule.text for rule in (*role.allow, *role.deny)}),
        )
        for role in roles
    )
    return hashlib.sha256(json.dumps(canonical).encode()).hexdigest()[:16]


def _role(name: str, value: object) -> Role:
    where = f"role {quoted(name)}"
    values = table(value, where, _ROLE_KEYS)
    literal = _names(values, "literal", where)
    allow, _ = _rules(values, "allow", where, literal)
    deny, denies_admin = _rules(values, "deny", where, literal)
    return Role(
        name,
        _names(values, "users", where),
        _names(values, "groups", where),
        [each for each in CLASSES if _flag(values, each, where)],
        _flag(values, "admin", where),
        allow,
        deny,
        denies_admin,
        literal,
    )


def _names(values: Mapping[str, Any], key: str, where: str) -> list[str]:
    names = values.get(key, [])
    if not isinstance(names, list) or not all(isinstance(name, str) and name for name in names):
        raise ValueError(f'{key} of {where} must be a list of names, such as ["a", "b"]')
    if "*" in names and key != "literal":
        raise ValueError(f'{key} of {where} contains "*", but there are no wildcards: use authenticated = true')
    return names


def _flag(values: Mapping[str, Any], key: str, where: str) -> bool:
    flag = values.get(key, False)
    if not isinstance(flag, bool):
        raise ValueError(f"{key} of {where} must be true or false, without quotes")  # noqa: TRY004 - invalid input
    return flag


def _rules(values: Mapping[str, Any], effect: str, where: str, literal: Sequence[str]) -> tuple[list[Rule], bool]:
    """The rules on keys, and whether there is a rule on admin calls."""
    rules = values.get(effect, [])
    if not isinstance(rules, list) or not all(isinstance(rule, dict) for rule in rules):
        raise ValueError(f'{effect} of {where} must be a list of rules, such as [{{ prefix = "a/", access = "read" }}]')
    on_keys = []
    for number, rule in enumerate(rules, 1):
        place = f"{effect} rule {number} of {where}"
        if "admin" in rule:
            _check_admin_rule(rule, effect, place)
        else:
            on_keys.append(_rule(rule, effect, place, literal))
    return on_keys, len(on_keys) < len(rules)


def _check_admin_rule(rule: Mapping[str, Any], effect: str, where: str) -> None:
    if effect == "allow":
        raise ValueError(f"{where} cannot allow admin calls: set admin = true in the role itself")
    if len(rule) > 1 or rule["admin"] is not True:
        raise ValueError(f"{where} must be exactly {{ admin = true }}: deny keys in a separate rule")


def _rule(value: object, effect: str, where: str, literal: Sequence[str]) -> Rule:
    values = table(value, where, ("prefix", "key", "access", "admin"))
    if ("prefix" in values) == ("key" in values):
        raise ValueError(f"{where} must have either prefix or key")
    kind = "prefix" if "prefix" in values else "key"
    text, access = values[kind], values.get("access")
    if not isinstance(text, str) or (kind == "key" and not text):
        raise ValueError(f"{kind} of {where} must be a {'non-empty ' if kind == 'key' else ''}string")
    if kind == "prefix" and text.endswith("*") and text not in literal:
        raise ValueError(f'prefix of {where} ends in "*", but there are no wildcards: write {quoted(text.rstrip("*"))}')
    if access not in _ACCESS:
        raise ValueError(f'access of {where} must be "read", "write" or "readwrite"')
    is_personal = USER in text and text not in literal and f"${USER}" not in text  # lint.py reports that spelling
    if is_personal:
        _check_placeholder(text, kind, effect, where)
    key = text.encode()
    start, end = KeyRange(key, prefix_end(key) if kind == "prefix" else b"").bounds
    described = f"{effect} {access} on {kind} {quoted(text)}{' of each user' * is_personal}"
    return Rule(start, end, access != "write", access != "read", described, is_personal)


def _check_placeholder(text: str, kind: str, effect: str, where: str) -> None:
    as_written = f"If it is meant as written, give the role literal = [{quoted(text)}]"
    if effect == "deny":  # it would not apply to every name
        raise ValueError(f"{kind} of {where} has {USER}, which only allow rules take. {as_written}")
    closed = f"{text}/" if kind == "key" else text
    if USER in closed.replace(f"{USER}/", "/"):
        raise ValueError(
            f'{kind} of {where} needs a "/" after {USER}, or the user a would get the keys of ab. {as_written}'
        )


def quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
