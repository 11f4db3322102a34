"""Shortened names of commands, as etcdctl takes them."""

from __future__ import annotations

from collections.abc import Collection


def expand_prefix(name: str, names: Collection[str]) -> str:
    """The one of `names` that starts with `name`; `name` itself if none or several do."""
    found = [each for each in names if each.startswith(name)]
    return found[0] if len(found) == 1 else name
