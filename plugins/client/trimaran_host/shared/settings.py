"""A node's settings in the forms that other processes need: as text to compare, and pickled for the host."""

from __future__ import annotations

import copyreg
import hashlib
import io
import os
import pickle
import sys
from collections.abc import Iterator, Mapping, Set
from contextlib import suppress
from pathlib import Path
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final

from trimaran.hooks.frontend import SECRET_SETTINGS
from trimaran.node import ConfigError
from trimaran_settings import syntax
from trimaran_settings.build import complete
from trimaran_settings.model import BACKUP, SETTINGS
from trimaran_settings.plugin_options import PluginOptions, is_path_option
from trimaran_settings.targets import Option

#: These settings may differ: containers mount the directory at different paths, the initial cluster changes in a file when
#: members are added, and the log does not affect clients. The options of plugins are compared after they are merged.
_NOT_COMPARED: Final = frozenset(
    {"data_dir", "initial_cluster", "initial_cluster_state", "log_level", "log_outputs", "log_format"}
    | {"plugin_options", "plugin_option", "order_option"}
    | {name for name, setting in SETTINGS.items() if isinstance(setting.target, Option)}
)


def comparable(given: Mapping[str, Any], plugin_options: PluginOptions) -> dict[str, str]:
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
    for table, options in plugin_options.items():
        for name, value in options.items():
            is_path = is_path_option(name, value) or ((table, name) == (BACKUP, "url") and "://" not in str(value))
            text = os.path.abspath(os.path.expanduser(value)) if is_path else _hashed(value)
            if (table, name) == (BACKUP, "restore"):  # joining.py reads it
                text = str(value).lower()
            found[f"{table}.{name.replace('-', '_')}"] = text
    return found


def _setting_text(name: str, value: Any) -> str:
    if name not in SETTINGS or SETTINGS[name].key in SECRET_SETTINGS:
        return _hashed(value)
    if SETTINGS[name].syntax in (syntax.FILE, syntax.DIRECTORY):
        return os.path.abspath(str(value))
    parts = value if isinstance(value, tuple) else (value,)
    is_plain = all(isinstance(part, str | int | float | FunctionType) and "@" not in str(part) for part in parts)
    return (",".join(map(_text, parts)) or "empty") if is_plain else _hashed(value)


def _hashed(value: Any) -> str:
    return f"<hash {hashlib.sha256(os.fsencode(_text(value))).hexdigest()[:12]}>"


def _text(value: Any, within: tuple[int, ...] = ()) -> str:
    """The same in every process, unlike `repr`, which has addresses, and pickle, which depends on the hash seed."""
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
        if file and name.partition(".")[0] not in (*sys.stdlib_module_names, "trimaran"):
            with suppress(OSError):  # it is in an archive
                sources.append(Path(file).read_bytes())
    return _hashed(sources) if sources else ""


def pickled(value: Any) -> tuple[bytes, str]:
    """Also a hash of the modules that define its plugins, if any. Raises ConfigError if the host could not import one."""
    pickler = _Pickler(file := io.BytesIO())
    try:
        pickler.dump(value)
    except Exception as error:  # an object's own `__reduce__` may raise anything
        raise ConfigError(
            f"a setting cannot be passed to the store's host process ({error}): define the plugin at the top level of "
            "a module of its own, or use open_node_blocking, which runs the node in this process"
        ) from error
    return file.getvalue(), _code_hash(pickler.modules)
