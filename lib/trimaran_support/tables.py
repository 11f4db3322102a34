"""Checks the tables nested in a plugin's options or files. `where` names the table in errors, which are ValueErrors."""

from __future__ import annotations

import difflib
from collections.abc import Collection, Mapping
from typing import Any


def table(value: object, where: str, known: Collection[str] | None = None) -> Mapping[str, Any]:
    """The value, if it is a table with only the `known` keys. A misspelled key would silently turn a rule off."""
    if not isinstance(value, Mapping) or not all(isinstance(key, str) for key in value):
        raise ValueError(f"{where} must be a table with strings as keys")
    for key in value:
        if known is not None and key not in known:
            close = difflib.get_close_matches(key, known, n=1)
            hint = f'did you mean "{close[0]}"?' if close else f"expected {', '.join(known)}"
            raise ValueError(f'unknown key "{key}" in {where}: {hint}')
    return value
