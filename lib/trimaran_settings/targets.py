"""Where the value of a setting goes: to a field of NodeConfig, which also has its default, or to a plugin's option."""

from __future__ import annotations

from dataclasses import fields
from operator import attrgetter
from typing import Any, Final, NamedTuple

from trimaran.runtime.base.config import NodeConfig

DEFAULTS: Final = NodeConfig()
_FIELDS: Final = frozenset(field.name for field in fields(NodeConfig))


class Field(NamedTuple):
    """A field of NodeConfig, or with `inner`, a field of the dataclass that it holds."""

    name: str
    inner: str = ""

    @property
    def default(self) -> Any:
        return attrgetter(".".join(filter(None, self)))(DEFAULTS)


class Option(NamedTuple):
    """An option in a plugin's table, KIND.NAME. `path` has a dot for a nested table; empty: the setting's name."""

    table: str
    path: str = ""


def field_named(setting: str) -> Field | None:
    """The field with the name of this setting. That of a duration ends in its unit."""
    return next((Field(name) for name in (setting, f"{setting}_s") if name in _FIELDS), None)
