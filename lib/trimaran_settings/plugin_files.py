"""Plugins without a package: turns a file's path or a module, in a setting that selects plugins, into a GivenName.

Invariant: this is applied only to the caller's own flags, configuration and keywords, never to stored settings.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from importlib import import_module
from importlib.metadata import Distribution
from importlib.util import module_from_spec, spec_from_file_location
from itertools import count
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from trimaran.hooks.loader import KINDS, GivenName, PluginError, Plugins, installed
from trimaran.runtime.base.config import NodeConfig
from trimaran_settings.model import PLUGIN_KINDS, SETTINGS
from trimaran_settings.plugin_options import PluginOptions, merged
from trimaran_settings.syntax import parse_option

OWN_PACKAGE: Final = "trimaran"
_KINDS: Final = {kind.name: kind for kind in KINDS}
#: A name is part of an option's path, of lists with commas, and of a line in the data directory.
_NAME: Final = re.compile(r"[\w+-]+")
_modules: Final[dict[PluginFile, ModuleType]] = {}
_importing: Final = threading.RLock()


def _version(code: bytes) -> str:
    return f"sha256:{hashlib.sha256(code).hexdigest()[:12]}"


@dataclass(frozen=True)
class PluginFile:
    """A plugin given as a file. It keeps the code, so a shared store's host runs the version its program has read."""

    location: str
    code: bytes = field(repr=False)

    @property
    def version(self) -> str:
        return _version(self.code)

    def load(self) -> ModuleType:
        """Runs each version of a file once. Its folder is not searched for other modules."""
        with _importing:
            if self not in _modules:
                _modules[self] = self._run()
            return _modules[self]

    def _run(self) -> ModuleType:
        # The name hides no other module. It is stable, because a plugin may pickle its own classes.
        stem = "trimaran_plugin_" + re.sub(r"\W", "_", Path(self.location).stem)
        name = next(each for n in count() if (each := f"{stem}_{n}" if n else stem) not in sys.modules)
        spec = spec_from_file_location(name, self.location)
        assert spec is not None
        module = sys.modules[name] = module_from_spec(spec)
        try:
            exec(compile(self.code, self.location, "exec", dont_inherit=True), vars(module))  # noqa: S102
        except BaseException:
            del sys.modules[name]
            raise
        return module


class PluginModule:
    """A plugin given as a module. A shared store's host imports it by its name, or else from its file."""

    def __init__(self, module: ModuleType | str) -> None:
        self._module = import_module(module) if isinstance(module, str) else module
        self.location = getattr(self._module, "__file__", None) or self._module.__name__
        self._code = b""
        with suppress(OSError):  # it has no file of its own
            self._code = Path(self.location).read_bytes() if os.path.isabs(self.location) else b""
        self.version = _version(self._code) if self._code else "unknown"

    def load(self) -> ModuleType:
        return self._module

    def __reduce__(self) -> tuple[Any, ...]:
        name = self._module.__name__
        if name in ("__main__", "__mp_main__") or not (self._code or name in sys.modules):
            raise TypeError(f"the module {name} cannot be imported again")
        if "." not in name and self._code and not _is_on_path(name, self.location):
            return PluginFile, (self.location, self._code)
        return PluginModule, (name,)


def _is_on_path(name: str, location: str) -> bool:
    specs = (finder.find_spec(name, None) for finder in sys.meta_path if hasattr(finder, "find_spec"))
    return next((spec.origin == location for spec in specs if spec), False)


def identified(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Apply `identify` to keywords. Options after a file in `auth_token` go to `plugin_options`. Raises PluginError."""
    found = dict(settings)
    for setting in PLUGIN_KINDS.keys() & {name for name, value in settings.items() if value is not None}:
        try:
            value = SETTINGS[setting].syntax.parse(settings[setting])
            if setting == "auth_token" and type(value) is str and ".py," in value:
                value, found["plugin_options"] = _with_options(value, settings.get("plugin_options") or {})
        except ValueError:  # it is reported with the other invalid values
            continue
        found[setting] = _each_identified(PLUGIN_KINDS[setting], value)
    return found


def _with_options(text: str, tables: PluginOptions) -> tuple[Any, PluginOptions]:
    path, _, options = text.partition(".py,")
    name = identify("auth", f"{path}.py")
    return name, merged(tables, f"auth.{name}", dict(map(parse_option, options.split(","))))


def _each_identified(kind: str, value: Any) -> Any:
    if isinstance(value, dict):
        return {scheme: identify(kind, each) for scheme, each in value.items()}
    if not isinstance(value, tuple):
        return identify(kind, value)
    plugins = tuple(identify(kind, each) for each in value)
    for each in plugins:
        if isinstance(each, GivenName) and sum(each == getattr(other, "name", other) for other in plugins) > 1:
            raise PluginError(f"two {kind} plugins are called {str(each)!r}, one of them in {each.source.location}")
    return plugins


def identify(kind: str, plugin: Any) -> Any:
    """The name that a file or a module declares. Any other value is unchanged. Raises PluginError."""
    if isinstance(plugin, ModuleType):
        source: PluginFile | PluginModule = PluginModule(plugin)
    elif isinstance(plugin, os.PathLike) or (type(plugin) is str and _is_path(kind, plugin)):
        source = _read(kind, os.path.abspath(os.path.expanduser(plugin)))
    else:
        return plugin
    name = Plugins().load_source(_KINDS[kind], source).name
    if not (isinstance(name, str) and _NAME.fullmatch(name)):
        raise PluginError(f"{source.location} calls itself {name!r}: use letters, digits, underscores and dashes")
    # Other code relies on what a built-in name stands for, such as `encrypted` or `rbac`.
    if is_built_in(kind, name):
        if not any(point.module == getattr(plugin, "__name__", None) for point in installed(_KINDS[kind])):
            raise PluginError(f"{source.location} calls itself {name!r}, as a built-in {kind} plugin does: rename it")
        return name
    return GivenName(name, source)


def _is_path(kind: str, text: str) -> bool:
    """Whether `text` names a file. The options that follow the name of a token plugin may contain anything."""
    has_options = kind == "auth" and "=" in text.partition(",")[2]
    return not has_options and (text.endswith(".py") or "/" in text)


def _read(kind: str, path: str) -> PluginFile:
    if not path.endswith(".py"):
        raise PluginError(f"{kind} plugin {path} is not a .py file: give one, or the name of an installed plugin")
    try:
        return PluginFile(path, Path(path).read_bytes())
    except OSError as error:
        raise PluginError(f"{kind} plugin {path} cannot be read: {error.strerror or error}") from error


def is_built_in(kind: str, name: str) -> bool:
    package = package_of(kind, name)
    return package is not None and package[0] == OWN_PACKAGE


def package_of(kind: str, name: str) -> tuple[str, str] | None:
    """The name and version of the distribution of an installed plugin."""
    return next((_metadata(each.dist) for each in installed(_KINDS[kind]) if each.name == name and each.dist), None)


@cache
def _metadata(package: Distribution) -> tuple[str, str]:
    """Read a package's name and version with one access of `metadata`, because each parses the whole file."""
    metadata = package.metadata
    return metadata["Name"], metadata["Version"]


def given_plugins(config: NodeConfig) -> list[tuple[str, GivenName]]:
    """The files and modules in a configuration, with their kinds."""
    return [
        (kind, each)
        for setting, kind in PLUGIN_KINDS.items()
        for each in listed(getattr(config, setting))
        if isinstance(each, GivenName)
    ]


def listed(value: Any) -> list[Any]:
    """The plugins that the value of a setting selects."""
    value = list(value.values()) if isinstance(value, Mapping) else value
    return list(value) if isinstance(value, list | tuple) else [value] if value else []


def loader_for(config: NodeConfig) -> Plugins:
    """A loader in which the names in stored data also select the configuration's files. Raises PluginError."""
    plugins = Plugins()
    for kind, name in given_plugins(config):
        plugins.load(_KINDS[kind], name)
    return plugins
