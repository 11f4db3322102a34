"""Which options of plugins are secrets or paths: what their fields say, and otherwise what their names suggest."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from trimaran.hooks.loader import KINDS, PluginError, Plugins
from trimaran.hooks.option_fields import FROM_FILE, OptionField, option_fields, reference_in
from trimaran.hooks.option_types import converted
from trimaran.runtime.base.config import NodeConfig
from trimaran_settings.model import PLUGIN_KINDS
from trimaran_settings.plugin_files import is_built_in, listed
from trimaran_settings.plugin_options import is_path_option
from trimaran_support.secrets import HIDDEN, without_secrets

_KINDS: Final = {kind.name: kind for kind in KINDS}


class DeclaredOptions:
    """Looks up plugins' option fields, importing on demand. For speed, skips built-ins, whose secrets are guessed."""

    def __init__(self, config: NodeConfig, *, skips_built_in: bool = True) -> None:
        self._config, self._skips_built_in = config, skips_built_in
        self._tables: dict[str, Mapping[str, OptionField]] = {}

    def field(self, table: str, option: str) -> OptionField | None:
        if table not in self._tables:
            self._tables[table] = option_fields(getattr(self._declaration(table), "options_type", None))
        return self._tables[table].get(str(option).replace("-", "_"))

    def _declaration(self, table: str) -> Any:
        kind, _, name = table.partition(".")
        values = (getattr(self._config, setting) for setting, each in PLUGIN_KINDS.items() if each == kind)
        selected = (each for value in values for each in listed(value) if getattr(each, "name", each) == name)
        if not isinstance(plugin := next(selected, name), str):
            return plugin
        if self._skips_built_in and is_built_in(kind, name):
            return None
        with suppress(PluginError):  # opening the plugin reports it
            return Plugins().load(_KINDS[kind], plugin)
        return None

    def is_secret(self, table: str, option: str) -> bool | None:
        """Whether the option is declared secret; None if its field does not say."""
        return field.is_secret if (field := self.field(table, option)) else None

    def is_named_as_path(self, table: str, option: str, value: Any) -> bool:
        """Whether its name suggests a path, and its field does not deny that."""
        return is_path_option(option, value) and getattr(self.field(table, option), "is_path", None) is not False

    def anchored(self, table: str, option: str, value: Any, anchor: Callable[[Any], str]) -> Any:
        """Applies `anchor` to the paths in an option, both declared and guessed."""
        field, reference = self.field(table, option), reference_in(value)
        if field and (field.is_path or reference):
            return anchored(field, value, anchor)
        is_path = reference[0] == FROM_FILE if reference else self.is_named_as_path(table, option, value)
        return each_path(value, [], anchor) if is_path else value

    def shown(self, table: str, option: str, value: Any) -> Any:
        """Return the value with its secrets hidden. A reference is not a secret."""
        if reference_in(value):
            return value
        is_secret = self.is_secret(table, option)
        return HIDDEN if is_secret else without_secrets(option if is_secret is None else "", value)


def anchored(field: OptionField, value: Any, anchor: Callable[[Any], str]) -> Any:
    """Applies `anchor` to the paths that the field declares, and to the file of a secret."""
    if field.takes_reference and (reference := reference_in(value)):
        return dict.fromkeys(value, anchor(reference[1])) if reference[0] == FROM_FILE else value
    if not field.is_path:
        return value
    with suppress(ValueError):  # opening the plugin reports it
        if isinstance(value, str) and not isinstance(items := converted(field, value), str):
            value = list(items) if isinstance(items, Collection) else value
    return each_path(value, field.literals, anchor)


def each_path(value: Any, literals: list[str], anchor: Callable[[Any], str]) -> Any:
    """One path, or a list or a table of them."""

    def path(each: Any) -> Any:
        if isinstance(each, Path):
            return Path(anchor(each))
        return anchor(each) if isinstance(each, str) and each not in literals else each

    if isinstance(value, Mapping):
        return {name: path(each) for name, each in value.items()}
    return type(value)(map(path, value)) if type(value) in (list, tuple) else path(value)
