"""Turns the arguments of `open_store` into a `Plan`, which holds everything that a client needs to start a host.

The plan is fixed when the store is opened. Suppose that a program opens "data", changes its working directory, and has
to replace a killed host an hour later. The new host still gets the same directory, environment and settings as the
first, even if the configuration file has been edited since.
"""

from __future__ import annotations

import os
import pickle
import re
import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import trimaran
from trimaran.disk.datadir import is_used
from trimaran.file_status import exists, is_file, seems
from trimaran.platforms import require_posix
from trimaran_host.shared.other_folders import refuse_other_folder
from trimaran_host.shared.profile import FILE, SCHEME, is_profile
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import DEFAULT, LOG_SETTINGS, PLUGIN_CODE, Terms
from trimaran_settings.file_names import has_config_name
from trimaran_settings.protections import LIMITS
from trimaran_support.locations import path_mistake


class DefaultTimeout(float):
    """Marks the default timeout. Unlike a given one, it does not apply while a member waits for its cluster."""


OPEN_TIMEOUT_S: Final = DefaultTimeout(30.0)
_POSTGRESQL: Final = re.compile(r"postgres(ql)?(\+\w+)?://", re.IGNORECASE)
#: What remains of a scheme in `BASE_DIR / "profile://shop"`.
_SCHEMES: Final = frozenset(("profile:", "http:", "https:", "unix:", "unixs:", "postgres:", "postgresql:"))


def _working_directory() -> str:
    with suppress(FileNotFoundError):
        return os.getcwd()
    return "/"


@dataclass(frozen=True)
class Plan:
    """How to start a host for one store: its directory, settings and environment."""

    data_dir: Path
    terms: Terms
    #: The settings that were given, even with their default values.
    named: Collection[str] = ()
    #: The keywords of the node, and the `ignored` and `doubtful` ones among them.
    pickled_settings: bytes = field(default=pickle.dumps(({}, [], ())), repr=False)
    #: The terms have only a hash of a remote URL.
    backup_options: Mapping[str, Any] = field(default_factory=dict, repr=False)
    environment: Mapping[str, str] = field(default_factory=lambda: dict(os.environ), repr=False)
    working_directory: str = field(default_factory=_working_directory)
    import_path: Collection[str] = field(default_factory=lambda: [str(each) for each in sys.path])


def make_plan(location: str | os.PathLike[str] | None, keywords: Mapping[str, Any]) -> Plan:
    """Work out a store's directory, terms and settings. Raises a StartupError, or TypeError for wrong arguments."""
    require_posix("a store in a directory")
    keywords = _with_location(location, keywords)
    if "data_dir" in keywords:
        _check_directory(keywords)
    if keywords.keys() == {"data_dir"}:
        refuse_other_folder(data_dir := Path(os.path.expanduser(keywords["data_dir"])))
        return Plan(Path(os.path.realpath(data_dir)), Terms(trimaran.__version__, {}))
    # Only now, because they load the interfaces of all plugins.
    from trimaran_host.shared.settings import comparable, pickled, plugin_versions
    from trimaran_settings.keywords import resolve, without_file
    from trimaran_settings.paths import require_fixed_places, with_absolute_paths

    resolved, given = resolve(keywords), without_file(keywords)
    if "data_dir" not in keywords:
        _check_relative(Path(os.path.expanduser(keywords["config_file"])), resolved.config.data_dir)
    require_fixed_places(resolved.config)
    if resolved.config.order == "raft":  # the start checks any order, but only after this process has left files
        refuse_other_folder(resolved.config.data_dir)
    settings, code = pickled((with_absolute_paths(given, resolved.config), resolved.ignored, resolved.doubtful))
    later: dict[str, str] = {name: repr(resolved.values[name]) for name in LOG_SETTINGS if name in given}
    later |= ({PLUGIN_CODE: code} if code else {}) | plugin_versions(given, resolved.config)
    limits = {name: DEFAULT for name in LIMITS if name in given}
    terms = Terms(trimaran.__version__, limits | comparable(given, resolved.config) | later)
    backup = resolved.config.plugin_options.get("tasks.backup", {})
    return Plan(Path(os.path.realpath(resolved.config.data_dir)), terms, tuple(given), settings, backup)


def is_config_file(path: str) -> bool:
    return seems(is_file, path) or has_config_name(path)


def _with_location(location: str | os.PathLike[str] | None, keywords: Mapping[str, Any]) -> dict[str, Any]:
    if location is None:
        if not keywords.keys() & {"data_dir", "config_file"}:
            raise TypeError("the store's location is missing: pass a directory, a configuration file or a URL")
        return dict(keywords)
    name = "config_file" if is_config_file(os.path.expanduser(location)) else "data_dir"
    if (
        name == "config_file"
        and (file := Path(os.path.expanduser(location))).name == FILE
        and seems(is_profile, file.parent)
    ):
        raise trimaran.ConfigError(f"{file} belongs to a client profile: pass {SCHEME}{file.parent}")
    if name == "config_file" and name in keywords:
        from trimaran_settings.keywords import with_product_file  # only now, as in `make_plan`

        return with_product_file({**keywords, name: location}, keywords[name])
    if name in keywords:
        raise TypeError(f"pass either the location or {name}, not both")
    return {**keywords, name: location}


def _check_directory(keywords: Mapping[str, Any]) -> None:
    """Reject mistakes in `data_dir` that would silently create an empty store."""
    text = os.path.expanduser(keywords["data_dir"])
    if _POSTGRESQL.match(text):
        raise trimaran.ConfigError(
            'a PostgreSQL URL is not a location: pass a file such as member.toml, with order = "postgresql" and this URL '
            "as its dsn (docs/growing.md#move-to-postgresql)"
        )
    if mistake := path_mistake(text):
        raise trimaran.ConfigError(f"invalid directory for the store: {mistake}")
    if ":" in text.partition("/")[0]:
        raise trimaran.ConfigError("invalid directory for the store: begin a URL with http://, or a path with ./")
    if not _SCHEMES.isdisjoint(Path(text).parts) and not seems(exists, text):
        raise trimaran.ConfigError(
            "invalid directory for the store: it has a URL after a directory; pass the URL alone, as a str"
        )
    file = Path(text, "member.toml")
    with RunDirectory(file.parent).explained():
        is_members_folder = "config_file" not in keywords and exists(file) and not is_used(file.parent)
    if is_members_folder:
        raise trimaran.ConfigError(f"{text} has a member's configuration, but no data: open {file} instead")


def _check_relative(file: Path, data_dir: Path) -> None:
    """Refuse a new store at a relative path, except from the file's folder: each working directory would get one."""
    run = RunDirectory(data_dir)
    with run.explained():
        is_misplaced = not (
            data_dir.is_absolute() or is_used(data_dir) or exists(run.path) or file.parent.samefile(".")
        )
    if is_misplaced:
        raise trimaran.ConfigError(
            f"{file} would create a new store in {data_dir.absolute()}, because its data-dir is relative to the working "
            f"directory: make it absolute, or run the program in {file.parent}"
        )
