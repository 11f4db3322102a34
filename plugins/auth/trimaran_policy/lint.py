"""Finds the parts of a valid policy that probably do not do what their author meant. Pure.

They are warnings, not errors, because each has a literal meaning: a key or a name may contain any character.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Sequence
from typing import Final

from trimaran_policy.roles import Role, Rule, quoted

#: The syntax of globs, regular expressions, and placeholders such as ${user}.
_PATTERN: Final = re.compile(r"[*?]|^\^|\{[^{}]*\}")
#: Invisible characters that are neither spaces nor format characters: a joiner, fillers and the blank Braille pattern.
_BLANKS: Final = "\u034f\u115f\u1160\u2800\u3164\uffa0"


def warnings(roles: Sequence[Role]) -> Iterator[str]:
    for role in roles:
        yield from (f"role {quoted(role.name)}: {warning}" for warning in _role_warnings(role))


def _role_warnings(role: Role) -> Iterator[str]:
    if not (role.users or role.groups or role.classes):
        yield "nobody has this role: set users, groups, authenticated, anonymous or embedded"
    for name in (*role.users, *role.groups):
        if "*" in name:
            yield f"{quoted(name)} matches only that exact name, because there are no wildcards: list each name"
        elif name != name.strip():
            yield f"{quoted(name)} begins or ends with a space: write {quoted(name.strip())}"
        elif stray := _stray_character(name):
            yield f"{quoted(name)} {stray}"
    for rule in (*role.allow, *role.deny):
        if _PATTERN.search(rule.start.decode()):
            yield f"{rule.text} is taken literally, because there are no wildcards: write a rule for each prefix"
        if stray := _stray_character(rule.start.decode()):
            yield f"{rule.text} {stray}"
    for rule in filter(_names_a_directory, role.deny):
        yield f"{rule.text} does not cover the keys under it: write prefix instead of key"


def _stray_character(text: str) -> str | None:
    """Advice about a space or an invisible character at either end, as pasted text may have."""
    for side, char in (("begins", text[:1]), ("ends", text[-1:])):
        if char and (char.isspace() or unicodedata.category(char) == "Cf" or char in _BLANKS):
            return f"{side} with U+{ord(char):04X} {unicodedata.name(char, 'CONTROL')}, which is taken literally: remove it"
    return None


def _names_a_directory(rule: Rule) -> bool:
    return rule.start.endswith(b"/") and rule.end == rule.start + b"\0"
