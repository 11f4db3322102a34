"""Finds keys, prefixes and names in rules that would not match what their author meant. Pure.

Rules match literally. A real key or name may contain any character, so each plugin has a list `literal` of exceptions.
"""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Collection, Iterable
from typing import Final

#: The syntax of globs, regular expressions, and placeholders such as ${user}.
_PATTERN: Final = re.compile(r"[*?]|^\^|\{[^{}]*\}")
#: Invisible characters that are neither spaces nor format characters: a joiner, fillers and the blank Braille pattern.
_BLANKS: Final = "\u034f\u115f\u1160\u2800\u3164\uffa0"


def mistake_in(text: str) -> str | None:
    """What is probably wrong with a key, a prefix or a name, worded to follow it."""
    if _PATTERN.search(text):
        return "is taken literally, because there are no wildcards: list each one"
    for side, char in (("begins", text[:1]), ("ends", text[-1:])):  # pasted text may have these
        if char and (char.isspace() or unicodedata.category(char) == "Cf" or char in _BLANKS):
            name = unicodedata.name(char, "CONTROL")
            return f"{side} with U+{ord(char):04X} {name}, which is taken literally: remove it"
    return None


def require_literal(noun: str, texts: Iterable[str], literal: Collection[str]) -> None:
    """Raise ValueError for a mistake in one of `texts`, unless the option `literal` lists it."""
    for text in texts:
        if text not in literal and (mistake := mistake_in(text)):
            quoted = json.dumps(text, ensure_ascii=False)
            raise ValueError(f"{noun} {quoted} {mistake}. If it is meant as written, set literal = [{quoted}]")
