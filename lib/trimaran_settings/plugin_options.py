"""The options of plugins: one table for each, named "KIND.NAME"."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from trimaran.hooks.discovery import COMMANDS
from trimaran.hooks.loader import KINDS
from trimaran.hooks.option_fields import reference_in
from trimaran.runtime.base.config import ConfigError
from trimaran_settings.syntax import parse_option, suggestion

PluginOptions = Mapping[str, Mapping[str, Any]]
#: The kinds of plugin that take options.
OPTION_KINDS: Final[tuple[str, ...]] = tuple(kind.name for kind in KINDS if kind is not COMMANDS)
#: The names of options whose values are paths.
_PATH_OPTION: Final = re.compile(r"(.*[-_])?(file|dir|directory|path)")


def checked_tables(options: Any) -> PluginOptions:
    """Return `options` if they have the shape {"KIND.NAME": {option: value}}; otherwise raise ConfigError."""
    example = 'write {"storage.lmdb": {"option": value}}, or [plugins.storage.lmdb] in a file'
    if not isinstance(options, Mapping):
        raise ConfigError(f"the options of plugins must be a mapping, not a {type(options).__name__}: {example}")
    for table, values in options.items():
        kind, _, name = str(table).partition(".")
        if not name or not isinstance(values, Mapping):
            raise ConfigError(f"{table!r} is not a table of one plugin's options: {example}")
        if kind not in OPTION_KINDS:
            hint = suggestion(kind, OPTION_KINDS) or f" The kinds are {', '.join(OPTION_KINDS)}."
            raise ConfigError(f"the options of {table} name an unknown kind of plugin, {kind!r}.{hint}")
    return options


def overlaid(base: Mapping[str, Any], over: Mapping[str, Any]) -> dict[str, Any]:
    """`base` with the values of `over`; nested tables are merged."""
    result = dict(base)
    for name, value in over.items():
        below: Any = result.get(name)
        is_merged = isinstance(below, Mapping) and isinstance(value, Mapping)
        result[name] = (
            overlaid(below, value) if is_merged and not (reference_in(below) and reference_in(value)) else value
        )
    return result


def merged(options: PluginOptions, table: str, given: Mapping[str, Any]) -> PluginOptions:
    """The options of plugins, with some of one table replaced."""
    return overlaid(options, {table: given}) if given else options


def with_option(options: PluginOptions, path: str, value: Any) -> PluginOptions:
    """The options of plugins, with the one at KIND.NAME.OPTION replaced. Further dots lead into nested tables."""
    kind, name, *keys = path.split(".")
    for key in reversed(keys):
        value = {key: value}
    return merged(options, f"{kind}.{name}", value)


def with_token_options(options: PluginOptions, plugin: str, inline: Iterable[str]) -> PluginOptions:
    """Apply the options that follow a plugin's name in `--auth-token`, each as NAME=VALUE."""
    table = {name.replace("-", "_"): value for name, value in map(parse_option, inline)}
    return merged(options, f"auth.{plugin}", table)


def with_order_options(options: PluginOptions, order: Any, given: Any) -> PluginOptions:
    """Apply `--order-option`, whose values are pairs or a mapping."""
    for name, value in dict(given or ()).items():
        options = with_option(options, f"order.{getattr(order, 'name', order)}.{name}", value)
    return options


def each_option(options: PluginOptions, change: Callable[[str, str, Any], Any]) -> PluginOptions:
    """Return the options with each value replaced by `change(table, name, value)`."""
    return {
        table: {name: change(table, name, value) for name, value in values.items()} for table, values in options.items()
    }


def is_path_option(name: str, value: Any) -> bool:
    """A guess from the name. declared.py also asks the plugin."""
    return isinstance(value, str | Path) and value != "" and _PATH_OPTION.fullmatch(str(name)) is not None


def with_option_flags(options: PluginOptions, given: Iterable[tuple[str, Any]]) -> PluginOptions:
    """Apply `--plugin-option KIND.NAME.OPTION=VALUE`. A value in brackets or braces is TOML. Raises ConfigError."""
    for path, text in given:
        value = text
        if path.count(".") < 2:
            raise ConfigError(f"--plugin-option has {path!r}; write KIND.NAME.OPTION=VALUE")
        if isinstance(text, str) and text.startswith(("[", "{")):
            with suppress(tomllib.TOMLDecodeError):  # such as the address [::1]:4317
                value = tomllib.loads(f"value = {text}")["value"]
        options = with_option(options, path, value)
    return checked_tables(options)
