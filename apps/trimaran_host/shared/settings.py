"""A node's settings in the forms that other processes need: as text to compare, and pickled for the host."""

from __future__ import annotations

import copyreg
import io
import os
import pickle
import re
import sys
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from importlib.metadata import distributions
from pathlib import Path
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

from trimaran.file_status import exists, seems
from trimaran.hooks.frontend import SECRET_SETTINGS
from trimaran.hooks.loader import PluginError, Plugins
from trimaran.node import ConfigError, NodeConfig, selected_plugins
from trimaran_host.shared.terms import PLUGIN, hash_of
from trimaran_settings import syntax
from trimaran_settings.build import complete
from trimaran_settings.declared import DeclaredOptions
from trimaran_settings.model import BACKUP, SETTINGS
from trimaran_settings.plugin_files import given_plugins
from trimaran_settings.protections import named
from trimaran_settings.targets import Option

#: These settings may differ: containers mount the directory at different paths, the initial cluster changes in a file when
#: members are added, and the log does not affect clients. The options of plugins are compared after they are merged.
_NOT_COMPARED: Final = frozenset(
    {"data_dir", "initial_cluster", "initial_cluster_state", "log_level", "log_outputs", "log_format"}
    | {"plugin_options", "plugin_option", "order_option"}
    | {name for name, setting in SETTINGS.items() if isinstance(setting.target, Option)}
)


def comparable(given: Mapping[str, Any], config: NodeConfig) -> dict[str, str]:
    """The settings that differ from their defaults, as text. Values that may contain a secret are hashed."""
    defaults = complete({"listen_client_urls": ()})
    values = {**given, **complete({"listen_client_urls": (), **given})}
    if values["auto_compaction_retention"] in (0, "", "0s"):
        values["auto_compaction_retention"] = "0"
    found = {
        name: _setting_text(name, value)
        for name, value in values.items()
        if name not in _NOT_COMPARED and value != defaults.get(name)
    }
    declared = DeclaredOptions(config)
    for table, options in config.plugin_options.items():
        for name, value in options.items():
            # Recognize paths by option name, not by field declaration: the terms of other releases must stay comparable.
            is_path = declared.is_named_as_path(table, name, value)
            is_path |= (table, name) == (BACKUP, "url") and isinstance(value, str | Path) and "://" not in str(value)
            text = os.path.abspath(os.path.expanduser(value)) if is_path else _hashed(value)
            if is_path and declared.is_secret(table, name) and not seems(exists, text):  # it may not be a path
                text = hash_of(repr(text))
            if (table, name) == (BACKUP, "restore"):  # `Terms.restores` reads it
                text = str(value).lower()
            found[f"{table}.{name.replace('-', '_')}"] = text
    return found


def _setting_text(name: str, value: Any) -> str:
    has_options = name == "auth_token" and isinstance(value, str) and re.match(r"(?!jwt,|simple,)[^,]*,", value)
    if name not in SETTINGS or SETTINGS[name].key in SECRET_SETTINGS or has_options:
        return _hashed(value)
    if SETTINGS[name].syntax in (syntax.FILE, syntax.DIRECTORY):
        return os.path.abspath(str(value))
    parts = value if isinstance(value, tuple) else (value,)
    is_plain = all(isinstance(part, str | int | float | FunctionType) and "@" not in str(part) for part in parts)
    return (",".join(map(_text, parts)) or "empty") if is_plain else _hashed(value)


def _hashed(value: Any) -> str:
    return hash_of(_text(value))


def _text(value: Any, within: tuple[int, ...] = ()) -> str:
    """Render a value identically in every process. `repr` has addresses, and pickle depends on the hash seed."""
    if value is None or isinstance(value, str | bytes | int | float):
        return repr(value)
    if isinstance(value, type | FunctionType | BuiltinFunctionType):
        return f"{value.__module__}.{value.__qualname__}"
    if id(value) in within:
        return "..."
    within += (id(value),)
    if isinstance(value, Mapping | Set):
        items = value.items() if isinstance(value, Mapping) else value
        return f"{{{','.join(sorted(_text(item, within) for item in items))}}}"
    if isinstance(value, list | tuple | Iterator):
        return f"[{','.join(_text(item, within) for item in value)}]"
    reduce = copyreg.dispatch_table.get(type(value))
    return _text(reduce(value) if reduce else value.__reduce_ex__(pickle.DEFAULT_PROTOCOL), within)


class _Pickler(pickle.Pickler):
    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file)
        self.modules: set[str] = set()

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type | FunctionType):
            if value.__module__ in ("__main__", "__mp_main__"):
                raise pickle.PicklingError(f"{value.__qualname__} is defined in the main script")
            self.modules.add(str(value.__module__))
        return NotImplemented


def _code_hash(modules: Set[str]) -> str:
    sources = []
    for name in sorted(modules):
        file = getattr(sys.modules.get(name), "__file__", None)
        if file and name.partition(".")[0] not in (*sys.stdlib_module_names, "trimaran", "trimaran_settings"):
            with suppress(OSError):  # it is in an archive
                sources.append(Path(file).read_bytes())
    return _hashed(sources) if sources else ""


def pickled(value: Any) -> tuple[bytes, str]:
    """Pickle a setting, and hash the modules that define its plugins. Raises ConfigError if the host could not import one."""
    pickler = _Pickler(file := io.BytesIO())
    try:
        pickler.dump(value)
    except Exception as error:  # an object's own `__reduce__` may raise anything
        raise ConfigError(
            f"a setting cannot be passed to the store's host process ({error}): put the plugin in a module of its own, "
            "and pass that or its path; or use open_node_blocking, which runs the node in this process"
        ) from error
    return file.getvalue(), _code_hash(pickler.modules)


def plugin_versions(given: Mapping[str, Any], config: NodeConfig) -> dict[str, str]:
    """The terms' entries for each check and observer, for other Python objects, and for each third-party plugin."""
    found: dict[str, str] = {}
    for setting in (own := ("admission", "observers")):
        found |= {
            name: _hashed([each, pickled(each)[1]]) for name, each in named(setting, getattr(config, setting)).items()
        }
    if code := pickled({name: value for name, value in given.items() if name not in own})[1]:
        found["objects"] = code
    for kind, name in given_plugins(config):
        found[f"{kind}.{name}"] = f"{name.source.version} in {name.source.location}"
    peers = f"{config.listen_peer_urls} {config.initial_cluster}"
    for package in distributions():
        points = [each for each in package.entry_points if re.match(r"trimaran\.(?!commands|kernel)", each.group)]
        for point in points if points and package.name != "trimaran" else ():
            kind = point.group.removeprefix("trimaran.")
            with suppress(PluginError, KeyError):  # the host reports a missing plugin, and ignores an unknown kind
                names = [getattr(each, "name", each) for each in selected_plugins(config, Plugins(), kind)]
                if point.name in names and (kind != "transport" or f"{point.name}://" in peers):
                    # The code counts too, because a package from a repository may keep its version.
                    files = re.findall(r"(?m)^(?!\.\.)\S+\.(?:py|so),[^,]*", package.read_text("RECORD") or "")
                    found.setdefault(f"{kind}.{point.name}", f"{package.version} {_hashed(sorted(files))}")
    return {PLUGIN + name: text for name, text in found.items()}
