"""Reads the file of `cluster init --config-file`, and rewrites its settings for a member's folder.

Invariant: each path in the result is absolute, or at the top of the member's folder, from where `add-member` copies it.
Raises ConfigError, ConfigFileError, PluginError and OSError.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from trimaran.file_status import exists, is_dir, unless_too_long
from trimaran.node import ConfigError, NodeConfig
from trimaran_cli.deployment.directory import read_text
from trimaran_cli.deployment.existing import read_toml
from trimaran_cli.deployment.inheriting import OUTPUTS
from trimaran_policy.roles import parse
from trimaran_settings.config_file import CONFIG_DIR, read_config_file
from trimaran_settings.declared import DeclaredOptions
from trimaran_settings.keywords import resolve
from trimaran_settings.model import PLUGIN_KINDS, SETTINGS
from trimaran_settings.plugin_files import identified
from trimaran_settings.plugin_options import PluginOptions, each_option, with_token_options
from trimaran_settings.syntax import FILE
from trimaran_settings.targets import Option

#: The settings that the command generates for each member, or that are only for a single one.
_LEFT_OUT: Final = re.compile(
    r"name|data-dir|(listen|advertise)-.*|initial-(advertise-peer-urls|cluster.*)|discovery-.*|peer-.*"
    r"|(cert|key|trusted-ca|client-crl)-file|client-cert-auth|auto-tls|force-new-cluster|backup-restore|tiebreaker"
)
#: A path within a longer text, such as a connection string.
_INNER_PATH: Final = re.compile(re.escape(CONFIG_DIR) + r"[^\s,;&]*")
_STREAMS: Final = re.compile(r"default|stderr|stdout|systemd/journal|/dev/std\w+|")
_POLICY: Final = "authorizer.policy"


@dataclass(frozen=True)
class Product:
    """What a file adds to a new cluster.

    Attributes:
        selected: the settings that select plugins, parsed, by keyword.
        settings: all others, by key.
        options, local_options: the plugins' options for a member, and as they apply on this machine.
        files: the contents of its input files, by name.
        roles: those of its policy, by name.
        notes: lines for the operator.
    """

    selected: Mapping[str, Any] = field(default_factory=dict)
    settings: Mapping[str, Any] = field(default_factory=dict)
    options: PluginOptions = field(default_factory=dict)
    local_options: PluginOptions = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    roles: Mapping[str, Any] = field(default_factory=dict)
    backup_url: str | None = None
    notes: tuple[str, ...] = ()

    @property
    def keywords(self) -> set[str]:
        """The settings that it gives."""
        policy = ["policy_file"] if self.roles else []
        return {*self.selected, *(key.replace("-", "_") for key in self.settings), *policy}


def read_product(path: Path) -> Product:
    settings = {key.replace("_", "-"): value for key, value in read_toml(path).unwrap().items()}
    if "members" in settings:
        raise ConfigError(f"{path} has a table [members], but this command writes its own: pass --hosts instead")
    file = read_config_file(path)
    if repeatable := settings.keys() & {"plugin-option", "order-option"}:
        raise ConfigError(f"{file.place(min(repeatable))}: write these options in a table [plugins.KIND.NAME]")
    given = identified(file.settings() | {"plugin_options": file.plugin_options})
    config = resolve(given).config
    selected = {name: given[name] for name in PLUGIN_KINDS if name in given}

    options = _take_options(settings)
    if inline := settings.get("auth-token", "").split(",")[1:]:
        if "," in selected["auth_token"]:  # a file's name has lost them already
            selected["auth_token"] = selected["auth_token"].partition(",")[0]
        options = with_token_options(options, selected["auth_token"], inline)
    left_out = list(filter(_LEFT_OUT.fullmatch, settings))
    backup_url = settings.pop("backup-url", None)
    if backup_url and not ("://" in backup_url or backup_url.startswith(("/", "~"))):  # the members cannot share it
        backup_url = None
        left_out.append("backup-url")
    for key in (*left_out, "policy-file", *(SETTINGS[name].key for name in PLUGIN_KINDS)):
        settings.pop(key, None)

    inputs = _Inputs(path.resolve().parent)
    settings = {key: _carried_setting(key, value, inputs) for key, value in settings.items()}
    options = each_option(options, partial(_carried_option, DeclaredOptions(config, skips_built_in=False), inputs))
    notes = [f"Copied to each member: {', '.join(inputs.files)}."] if inputs.files else []
    if left_out:
        notes.append(f"Left out, because the members have their own or need none: {', '.join(left_out)}.")
    return Product(
        selected, settings, options, given["plugin_options"], inputs.files, _roles(config), backup_url, tuple(notes)
    )


def _take_options(settings: dict[str, Any]) -> PluginOptions:
    """Remove the plugins' tables from `settings`. An option that this command treats by its setting becomes that setting."""
    options = {
        f"{kind}.{name}": {option.replace("-", "_"): value for option, value in table.items()}
        for kind, tables in settings.pop("plugins", {}).items()
        for name, table in tables.items()
    }
    for setting in SETTINGS.values():
        target = setting.target
        if isinstance(target, Option) and (
            _LEFT_OUT.fullmatch(setting.key) or setting.key in ("policy-file", "backup-url")
        ):
            value = options.get(target.table, {}).pop(target.path or setting.name, None)
            if value is not None:
                settings.setdefault(setting.key, value)
    return {table: values for table, values in options.items() if values}


def _roles(config: NodeConfig) -> dict[str, Any]:
    if not (name := config.plugin_options.get(_POLICY, {}).get("file")):
        return {}
    try:
        parse(Path(name).read_bytes())
    except ValueError as error:
        raise ConfigError(f"{name}: {error}") from error
    return dict(read_toml(Path(name))["roles"])


def _carried_setting(key: str, value: Any, inputs: _Inputs) -> Any:
    if key in OUTPUTS:
        return _own_output(key, value)
    names_file = SETTINGS[key.replace("-", "_")].syntax is FILE and isinstance(value, str)
    return inputs.path(value) if names_file else inputs.text(value)


def _carried_option(declared: DeclaredOptions, inputs: _Inputs, table: str, name: str, value: Any) -> Any:
    if (key := f"plugins.{table}.{name.replace('_', '-')}") in OUTPUTS:
        return _own_output(key, value)
    anchored = declared.anchored(table, name, value, inputs.anchored)
    return inputs.text(anchored)


def _own_output(key: str, value: Any) -> str:
    """Two members must not write to one file. A stream stays, and so does an absolute path that has the member's name."""

    def own(place: str) -> str:
        is_personal = "{name}" in place and place.startswith(("/", "~"))
        return place if is_personal or _STREAMS.fullmatch(place) else f"{CONFIG_DIR}/{OUTPUTS[key]}"

    places = value if isinstance(value, list) else value.split(",") if key == "log-outputs" else [value]
    return ",".join(dict.fromkeys(own(each.strip()) for each in places))


class _Inputs:
    """Collects the files that the settings name. A file that does not exist is taken for a plugin's output."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.files: dict[str, str] = {}

    def anchored(self, text: str) -> str:
        """Write a relative path, which begins in the working directory, as one that begins in the file's folder."""
        if not text or "://" in text or text.startswith((CONFIG_DIR, "/", "~")):
            return text
        return f"{CONFIG_DIR}/{os.path.relpath(text, self.folder)}"

    def path(self, text: str) -> str:
        """The same file in a member's folder. An absolute path is unchanged, because each machine has its own."""
        if not (text := self.anchored(text)).startswith(CONFIG_DIR):
            return text
        source = Path(text.replace(CONFIG_DIR, str(self.folder), 1))
        if is_dir(source):
            raise ConfigError(
                f"{source} is a folder, and only files are copied to the members: move it away if a plugin has written it, "
                "or else give an absolute path that exists on every machine"
            )
        if exists(source) and self.files.setdefault(source.name, read_text(source)) != read_text(source):
            raise ConfigError(f"two different files have the name {source.name}: rename one")
        return f"{CONFIG_DIR}/{source.name}"

    def text(self, value: Any) -> Any:
        """Apply `path` wherever a value names the file's folder."""
        if isinstance(value, Mapping):
            return {name: self.text(each) for name, each in value.items()}
        if isinstance(value, list):
            return list(map(self.text, value))
        if not isinstance(value, str):
            return value
        if value.startswith(CONFIG_DIR) and unless_too_long(exists, value.replace(CONFIG_DIR, str(self.folder), 1)):
            return self.path(value)  # it may have spaces
        return _INNER_PATH.sub(lambda found: self.path(found[0]), value)
